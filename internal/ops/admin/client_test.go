package admin

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

func TestMain(m *testing.M) { meshtest.Main(m) }

// newClient returns a client of an embedded NATS server that has no services.
func newClient(t *testing.T) (context.Context, *nats.Conn) {
	t.Helper()
	t.Parallel()
	return meshtest.Context(t), meshtest.Connect(t, meshtest.Server(t))
}

func equal[T any](t *testing.T, what string, got, want T) {
	t.Helper()
	if !reflect.DeepEqual(got, want) {
		t.Errorf("%s: got %+v, want %+v", what, got, want)
	}
}

// wantError checks the code of err, which is empty for nil, and a fragment of its message.
func wantError(t *testing.T, err error, code protocol.Code, fragment string) {
	t.Helper()
	if (err == nil) != (code == "") || protocol.CodeOf(err) != code || !strings.Contains(fmt.Sprint(err), fragment) {
		t.Errorf("got error %v, want code %q and text %q", err, code, fragment)
	}
}

func noError(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestDeadLetterOps_SendOneRequestPerSource(t *testing.T) {
	ctx, c := newClient(t)
	for subject, op := range map[string]func(context.Context, *nats.Conn, Selection) (wire.DLQOpReply, error){
		wire.OpDLQRedrive.Subject: Redrive, wire.OpDLQDiscard.Subject: Discard,
	} {
		requests := meshtest.Record[wire.DLQOpRequest](t, c, subject, wire.DLQOpReply{Count: 2, Refused: 1})
		sum, err := op(ctx, c, Selection{Sources: []Source{{Queue: "q"}, {Topic: "t"}, {Execution: "e"}}, MessageID: "m", Actor: "a"})
		noError(t, err)
		equal(t, subject, sum, wire.DLQOpReply{Count: 6, Refused: 3})
		_, err = op(ctx, c, Selection{All: true})
		noError(t, err)
		if len(requests) != 4 {
			t.Fatalf("%s: got %d requests, want 4", subject, len(requests))
		}
		for _, want := range []wire.DLQOpRequest{
			{Queue: "q", MessageID: "m", Actor: "a"}, {Topic: "t", MessageID: "m", Actor: "a"}, {Execution: "e", MessageID: "m", Actor: "a"}, {All: true},
		} {
			equal(t, subject, <-requests, want)
		}
	}
}

func TestDelayedOps_StopAtFirstError(t *testing.T) {
	ctx, c := newClient(t)
	for subject, op := range map[string]func(context.Context, *nats.Conn, Selection) (wire.DelayedOpReply, error){
		wire.OpDelayedRelease.Subject: ReleaseDelayed, wire.OpDelayedCancel.Subject: CancelDelayed,
	} {
		meshtest.Respond(t, c, subject, func(q wire.DelayedOpRequest) (wire.DelayedOpReply, error) {
			if q.Queue == "bad" {
				return wire.DelayedOpReply{}, protocol.Errorf(protocol.CodeUnsupported, "%s by %s", subject, q.Actor)
			}
			return wire.DelayedOpReply{Count: 2}, nil
		})
		sum, err := op(ctx, c, Selection{Sources: []Source{{Topic: "t"}, {Execution: "e"}, {Queue: "bad"}, {Queue: "q"}}, Actor: "me"})
		wantError(t, err, protocol.CodeUnsupported, subject+" by me")
		equal(t, "count before the error", sum.Count, 4)
	}
}

func TestDeadLetters_PageAcrossSources(t *testing.T) {
	ctx, c := newClient(t)
	meshtest.Respond(t, c, wire.OpDLQList.Subject, func(q wire.DLQListRequest) (wire.DLQPage, error) {
		page := wire.DLQPage{Total: 3, UnavailableBrokers: []string{"b"}}
		if q.After != "" {
			q.Offset, _ = strconv.Atoi(q.After)
		}
		if next := q.Offset + min(q.Limit, 2); next < 3 {
			page.Next = strconv.Itoa(next)
		}
		for i := q.Offset; i < min(3, q.Offset+min(q.Limit, 2)); i++ { // at most two per page
			id := q.Queue + strconv.Itoa(i)
			if q.Payloads {
				id += "+"
			}
			page.DeadLetters = append(page.DeadLetters, protocol.DeadLetter{MessageID: id, SizeBytes: 10})
		}
		return page, nil
	})
	for want, q := range map[string]DeadLetterQuery{
		"a0 a1 a2 b0 b1 b2": {},
		"a0":                {Limit: 1},
		"a0 a1 a2":          {Limit: 3},
		"a2 b0":             {Offset: 2, Limit: 2},
		"b1 b2":             {Offset: 4},
		"":                  {Offset: 6},
		"a0+ a1+ a2 b0":     {Limit: 4, Payloads: 20},
	} {
		q.Sources = []Source{{Queue: "a"}, {Queue: "b"}}
		page, err := DeadLetters(ctx, c, q)
		noError(t, err)
		var ids []string
		for _, l := range page.DeadLetters {
			ids = append(ids, l.MessageID)
		}
		equal(t, "ids", strings.Join(ids, " "), want)
		equal(t, "total", page.Total, 6)
		equal(t, "unavailable brokers", page.UnavailableBrokers, []string{"b"})
	}
}

func TestDelayedMessages_CountSourcesBeyondLimit(t *testing.T) {
	ctx, c := newClient(t)
	meshtest.Respond(t, c, wire.OpDelayedList.Subject, func(q wire.DelayedListRequest) (wire.DelayedPage, error) {
		page := wire.DelayedPage{Total: 2, Messages: []wire.DelayedMessage{{MessageID: q.Queue + q.After}}}
		if q.After == "" {
			page.Next = "2"
		}
		return page, nil
	})
	for limit, want := range map[int]string{0: "a a2 b b2", 1: "a", 3: "a a2 b"} {
		page, err := DelayedMessages(ctx, c, []Source{{Queue: "a"}, {Queue: "b"}}, limit)
		noError(t, err)
		var ids []string
		for _, m := range page.Messages {
			ids = append(ids, m.MessageID)
		}
		equal(t, "ids", strings.Join(ids, " "), want)
		equal(t, "total", page.Total, 4)
	}
}

func TestListings_FollowAllPages(t *testing.T) {
	ctx, c := newClient(t)
	meshtest.Respond(t, c, wire.OpObservers.Subject, func(q wire.ObserversRequest) (wire.ObserversPage, error) {
		if q.After == "" { // a filtered page can be empty without being the last
			return wire.ObserversPage{Next: "x"}, nil
		}
		return wire.ObserversPage{Observers: make([]wire.ObserverInfo, 2)}, nil
	})
	meshtest.Respond(t, c, wire.OpSubscription.Subject, func(q wire.SubscriptionsRequest) (wire.SubscriptionsPage, error) {
		return wire.SubscriptionsPage{Subscriptions: make([]wire.SubscriptionInfo, 2), More: q.Offset < 4}, nil
	})
	meshtest.Respond(t, c, wire.OpWebhooks.Subject, func(q wire.WebhooksRequest) (wire.WebhooksPage, error) {
		return wire.WebhooksPage{Webhooks: []wire.Webhook{{Name: q.After + "w"}}, More: q.After != "ww"}, nil
	})
	observers, errObservers := AllObservers(ctx, c, wire.ObserversRequest{})
	subscriptions, errSubscriptions := AllSubscriptions(ctx, c, wire.SubscriptionsRequest{})
	webhooks, errWebhooks := AllWebhooks(ctx, c, wire.WebhooksRequest{})
	noError(t, errors.Join(errObservers, errSubscriptions, errWebhooks))
	equal(t, "observers, subscriptions and webhooks", []int{len(observers), len(subscriptions), len(webhooks)}, []int{2, 6, 3})
}

func TestBrokers_MergeRouters(t *testing.T) {
	ctx, c := newClient(t)
	_, err := Brokers(ctx, c, false)
	wantError(t, err, protocol.CodeUnavailable, "router service is unavailable")

	early := time.Unix(100, 0).UTC()
	all := mergeBroker(nil, &wire.BrokerInfo{ID: "a", Counted: true, Ready: 1, Dead: 2, Warnings: []string{"w"}, UnavailableReason: "late", Since: early.Add(time.Hour)})
	all = mergeBroker(all, &wire.BrokerInfo{ID: "b"})
	all = mergeBroker(all, &wire.BrokerInfo{ID: "a", Ready: 3, Missing: 1, Warnings: []string{"v", "w"}, UnavailableReason: "early", Since: early})
	equal(t, "brokers", all, []wire.BrokerInfo{
		{ID: "a", Ready: 4, Dead: 2, Missing: 1, Warnings: []string{"v", "w"}, UnavailableReason: "early", Since: early}, {ID: "b"},
	})
}

func TestBrokers_AreNotCountedIfShardIsMissing(t *testing.T) {
	ctx, c := newClient(t)
	meshtest.Reply(t, c, wire.OpBrokers.Subject, wire.BrokersPage{
		Shards: firstShard, Total: 2, Brokers: []wire.BrokerInfo{{ID: "b", Counted: true}},
	})
	all, err := Brokers(ctx, c, false) // waits only briefly for further replies
	noError(t, err)
	equal(t, "brokers", all, []wire.BrokerInfo{{ID: "b"}})
}

func TestStats_ReportUncoveredShards(t *testing.T) {
	ctx, c := newClient(t)
	meshtest.Reply(t, c, wire.OpStats.Subject, wire.Stats{Service: "router", Shards: []string{"router-00", "router-01", "router-03"}, Total: 4})
	meshtest.Reply(t, c, wire.OpStats.Subject, wire.Stats{Service: "registry"})
	all, missing, err := Stats(ctx, c)
	noError(t, err)
	equal(t, "first service", all[0].Service, "registry")
	equal(t, "missing", missing, mesh.Missing{"the router service did not respond for 1 of its 4 shards", "the retry service is unavailable", "the dlq service is unavailable"})
	wantError(t, missing.Err(), protocol.CodeUnavailable, "1 of its 4 shards")
}

// A busy router replies long after the services that have little to count.
func TestStats_WaitForSlowService(t *testing.T) {
	ctx, c := newClient(t)
	meshtest.Reply(t, c, wire.OpStats.Subject, wire.Stats{Service: "registry"})
	meshtest.Respond(t, c, wire.OpStats.Subject, func(protocol.Empty) (wire.Stats, error) {
		<-time.After(750 * time.Millisecond)
		return wire.Stats{Service: "router"}, nil
	})
	all, _, err := Stats(ctx, c)
	noError(t, err)
	equal(t, "replies", len(all), 2)
}
