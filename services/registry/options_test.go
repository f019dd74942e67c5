package registry_test

import (
	"encoding/json"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/registry"
)

// startRegistries starts n registries whose workers do not expire during the test.
func startRegistries(t *testing.T, n int) *nats.Conn {
	t.Helper()
	server := meshtest.Server(t)
	for range n {
		mustStart(t, server, registry.Options{KeepaliveTimeout: meshtest.Timeout})
	}
	startFakeRouter(t, server)
	return meshtest.Connect(t, server)
}

func groupMember(worker, group, config string) clientwire.RegisterRequest {
	h := topicRequest(worker, "news", "")
	h.Subscriptions[0].Group, h.Subscriptions[0].QueueConfig = group, json.RawMessage(config)
	return h
}

func TestQueueOptions_ChangeOnlyWhenExplicit(t *testing.T) {
	t.Parallel()
	nc := startRegistries(t, 1)
	want := protocol.QueueOptions{
		MaxRetries: 7, BackoffMs: 50, Type: protocol.TypeFIFO, OnDeadLetter: protocol.DeadLetterBlock, MaxPriority: 4,
		BackoffType: protocol.BackoffFixed, DelayMs: protocol.Some[int64](2000), GroupField: "user",
	}
	join := func(worker, config string) string {
		t.Helper()
		r := register(t, nc, groupMember(worker, "g", config))
		if got := request[protocol.QueueOptions](t, nc, wire.OpPolicy.Subject, wire.PolicyRequest{Queue: "news::@g"}); got != want {
			t.Errorf("after %s: got %+v, want %+v", config, got, want)
		}
		return strings.Join(r.Warnings, "\n")
	}
	const all = `{"type":"fifo","message_group_field":"user","on_dead_letter":"block","max_priority":4,
		"max_retries":7,"backoff_ms":50,"backoff_type":"fixed","delay_seconds":2}`
	join("first", all)
	if warnings := join("unset", `{}`); warnings != "" {
		t.Errorf("got warnings %q, want none", warnings)
	}
	want.MaxRetries = 2
	if warnings := join("retries", `{"max_retries":2}`); !strings.Contains(warnings, "max_retries 7") || !strings.Contains(warnings, "host/first") {
		t.Errorf("got warnings %q, want the other worker and its value", warnings)
	}
	join("first", all) // a repeated registration is not a change
	request[protocol.Empty](t, nc, clientwire.SubjectDeregister, clientwire.DeregisterRequest{WorkerID: "first"})
	join("later", `{}`)
	want.Type, want.OnDeadLetter, want.BackoffType = protocol.TypeConcurrent, protocol.DeadLetterContinue, protocol.BackoffExponential
	want.GroupField, want.DelayMs = "", protocol.Some[int64](0)
	join("reset", `{"type":"standard","on_dead_letter":"continue","backoff_type":"exponential","delay_seconds":0}`)
}

func TestOrdering_ConflictIsRefused(t *testing.T) {
	t.Parallel()
	nc := startRegistries(t, 1)
	for name, configs := range map[string][2]string{
		"off":      {`{"type":"fifo"}`, `{"type":"concurrent"}`},
		"on":       {`{"type":"standard"}`, `{"type":"fifo"}`},
		"serial":   {`{"type":"fifo"}`, `{"message_group_field":"a"}`},
		"field":    {`{"type":"fifo","message_group_field":"a"}`, `{"type":"fifo","message_group_field":"b"}`},
		"dead":     {`{"type":"fifo","on_dead_letter":"block"}`, `{"on_dead_letter":"continue"}`},
		"priority": {`{"max_priority":3}`, `{"max_priority":4}`},
	} {
		holder, other := groupMember(name, name, configs[0]), groupMember(name+"2", name, configs[1])
		register(t, nc, holder)
		other.Subscriptions[0].Ref = "new"
		holder.Revision, holder.Subscriptions = 2, []clientwire.SubscriptionSpec{other.Subscriptions[0], holder.Subscriptions[0]}
		for _, h := range []clientwire.RegisterRequest{other, holder} {
			if r := register(t, nc, h).Refused; len(r) != 1 || r[0].Ref != "new" || r[0].Error.Code != protocol.CodeConflict {
				t.Errorf("worker %s: refused = %+v, want CONFLICT for the new subscription", h.WorkerID, r)
			}
		}
		request[protocol.Empty](t, nc, clientwire.SubjectDeregister, clientwire.DeregisterRequest{WorkerID: name})
		if r := register(t, nc, other).Refused; len(r) != 0 {
			t.Errorf("%s: refused after the holder left: %+v", name, r)
		}
	}
}

func TestOrdering_SimultaneousConflictHasOneWinner(t *testing.T) {
	t.Parallel()
	nc := startRegistries(t, 2)
	for round := range 20 {
		group := strconv.Itoa(round)
		var accepted [2]int
		var wg sync.WaitGroup
		for i, kind := range []string{"fifo", "concurrent"} {
			wg.Go(func() {
				r, err := mesh.Request[clientwire.RegisterReply](meshtest.Context(t), nc, clientwire.SubjectRegister, groupMember(kind+group, group, `{"type":"`+kind+`"}`))
				if err != nil {
					t.Error(err)
				}
				accepted[i] = len(r.Subscriptions)
			})
		}
		wg.Wait()
		if accepted[0]+accepted[1] != 1 {
			t.Fatalf("accepted = %v, want exactly one", accepted)
		}
	}
}
