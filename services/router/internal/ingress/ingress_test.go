package ingress

import (
	"cmp"
	"fmt"
	"log/slog"
	"path"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/shard/lease"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/internal/ingress/publish"
)

const testMaxPayload = 100

// fixture is the ingress of a mesh with one shard. It also acts as the fake shard and the fake NATS
// connection.
type fixture struct {
	*Ingress

	t         *testing.T
	detach    func()
	endpoints []Endpoint
	lease     lease.State
	full      bool
	submitErr error
	submitted []publish.Request
	rejected  []uint64 // sequence numbers

	mu   sync.Mutex
	sent []*nats.Msg
}

func (*fixture) NamespaceOf(string) (string, error) { return protocol.DefaultNamespace, nil }

func newFixture(t *testing.T) *fixture {
	t.Helper()
	f, log := &fixture{t: t, lease: lease.Held}, slog.New(slog.DiscardHandler)
	f.Ingress = New(Options{
		Conn: f, Replier: publish.NewReplier(f, log), Log: log,
		MaxPayload: PayloadLimit{Any: testMaxPayload, Builtin: testMaxPayload}, ProbeInbox: "probes.", Definitions: f, Leases: f,
		User: func(name string) (*wire.User, error) {
			if name == "eve" {
				return &wire.User{Name: name, Restrictions: wire.Restrictions{Applications: []string{"other"}}}, nil
			}
			return &wire.User{Name: name}, nil
		},
	})
	f.SetShards([]string{"router-00"})
	f.detach = f.Attach(0, f)
	f.endpoints = append(f.PublicEndpoints(), f.ShardEndpoints(0, f)...)
	return f
}

func (f *fixture) LeaseState(string) lease.State { return f.lease }

func (*fixture) Get(name string) (*protocol.QueueOptions, error) {
	if name != "jobs" {
		return nil, protocol.Errorf(protocol.CodeNotFound, "not defined")
	}
	return &protocol.QueueOptions{Type: protocol.TypeFIFO, GroupField: "user", PriorityField: "rank"}, nil
}

func (f *fixture) PublishMsg(m *nats.Msg) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.sent = append(f.sent, m)
	return nil
}

func (f *fixture) Submit(r *publish.Request) error {
	if f.submitErr == nil {
		f.submitted = append(f.submitted, *r)
	}
	return f.submitErr
}

func (f *fixture) RecordRejection(_ *publish.Route, stamp clientwire.PublishStamp, _ error) {
	f.rejected = append(f.rejected, stamp.Sequence)
}

func (f *fixture) StorageFull() bool { return f.full }

// receive passes m to the endpoint that serves its subject.
func (f *fixture) receive(m *nats.Msg) {
	f.t.Helper()
	m.Reply = cmp.Or(m.Reply, "reply")
	for _, e := range f.endpoints {
		if ok, _ := path.Match(strings.ReplaceAll(e.Subject, ">", "*"), m.Subject); ok {
			e.Handle(m)
			return
		}
	}
	f.t.Fatalf("no endpoint serves %s", m.Subject)
}

// takeSent returns the only message that was sent since the last call.
func (f *fixture) takeSent() *nats.Msg {
	f.t.Helper()
	f.mu.Lock()
	defer f.mu.Unlock()
	sent := f.sent
	if f.sent = nil; len(sent) != 1 {
		f.t.Fatalf("got %d sent messages, want 1", len(sent))
	}
	return sent[0]
}

func (f *fixture) expectRefusal(reply string, want protocol.Code) {
	f.t.Helper()
	m := f.takeSent()
	if e := protocol.ParseErrorBody(m.Data); m.Subject != reply || e == nil || e.Code != want {
		f.t.Errorf("got %s on %s, want %s on %s", m.Data, m.Subject, want, reply)
	}
}

func toQueue(header nats.Header) *nats.Msg {
	return &nats.Msg{Subject: clientwire.PublishQueueSubject("run", "step"), Header: header, Data: []byte("body")}
}

func toJobs(queue, function, data string) *nats.Msg {
	return &nats.Msg{Subject: clientwire.PublishJobSubject("billing", queue), Header: nats.Header{protocol.HeaderFunction: {function}}, Data: []byte(data)}
}

func withHeader(m *nats.Msg, name string) *nats.Msg {
	m.Header[name] = []string{"other"}
	return m
}

func call(function, data string) *nats.Msg {
	return &nats.Msg{Subject: clientwire.FunctionSubject(protocol.DefaultNamespace, function), Data: []byte(data)}
}

func TestPublish_MovesControlHeadersIntoRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		f.receive(toQueue(nats.Header{protocol.HeaderDedup: {"once"}, protocol.HeaderDelayMs: {"1000"}, protocol.HeaderGroup: {"g"}, "k": {"vv"}}))
		f.receive(toQueue(nil))
		first, second := f.submitted[0], f.submitted[1]
		if first.Route.Queue != scope.ScopedName("run", "step") || first.Dedup != "once" || first.Message.Group != "g" || first.Reply != "reply" ||
			first.Due != time.Now().Add(time.Second).UnixNano() || len(first.Message.Headers) != 1 || first.Size != 7 {
			t.Errorf("got %+v, want id once, group g, a delay of 1s, one header and 7 bytes", first)
		}
		if second.Dedup != "" || second.Due != 0 || second.Message.Headers != nil || second.Message.ID == first.Message.ID || second.Route != first.Route {
			t.Errorf("next publish: got %+v, want only the route in common with the first", second)
		}
	})
}

func TestPublish_RefusesInvalidInput(t *testing.T) {
	for name, c := range map[string]struct {
		msg  *nats.Msg
		want protocol.Code
	}{
		"no route":                   {&nats.Msg{Subject: clientwire.SubjectPublishQueue + "run"}, protocol.CodeInvalidName},
		"too large":                  {&nats.Msg{Subject: clientwire.SubjectPublishTopic + "t", Data: make([]byte, testMaxPayload+1)}, protocol.CodePayloadTooLarge},
		"empty id":                   {toQueue(nats.Header{protocol.HeaderDedup: {""}}), protocol.CodeInvalidArgs},
		"job without function":       {&nats.Msg{Subject: clientwire.PublishJobSubject("billing", "jobs")}, protocol.CodeInvalidArgs},
		"job without namespace":      {&nats.Msg{Subject: clientwire.SubjectPublishJob + "jobs"}, protocol.CodeInvalidName},
		"job with invalid namespace": {&nats.Msg{Subject: clientwire.PublishJobSubject("a$b", "jobs")}, protocol.CodeInvalidName},
		"job with namespace header":  {withHeader(toJobs("jobs", "f", `{"user":1}`), protocol.HeaderNamespace), protocol.CodeReservedHeader},
		"job with lowercase header":  {withHeader(toJobs("jobs", "f", `{"user":1}`), "waybill-namespace"), protocol.CodeReservedHeader},
		"job for built-in function":  {toJobs("jobs", clientwire.FunctionRedrive, `{"user":1}`), protocol.CodeForbidden},
		"job in undefined queue":     {toJobs("other", "f", `{"user":1}`), protocol.CodeNotFound},
		"job that is not JSON":       {toJobs("jobs", "f", `{"user":1`), protocol.CodeInvalidArgs},
		"job without group":          {toJobs("jobs", "f", `{}`), protocol.CodeInvalidArgs},
		"enqueue without function":   {call(protocol.FunctionEnqueue, `{"queue":"jobs"}`), protocol.CodeInvalidArgs},
		"publish call without data":  {call(clientwire.FunctionPublish, `{"topic":"t"}`), protocol.CodeInvalidArgs},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.receive(c.msg)
			f.expectRefusal("reply", c.want)
			if len(f.submitted) != 0 {
				t.Errorf("got %d submissions, want 0", len(f.submitted))
			}
		})
	}
}

func TestJob_TakesNamespaceFromSubject(t *testing.T) {
	f := newFixture(t)
	f.receive(toJobs("jobs", "f", `{"user":1}`))
	if got := nats.Header(f.submitted[0].Message.Headers).Get(protocol.HeaderNamespace); got != "billing" {
		t.Errorf("got namespace %q, want billing", got)
	}
}

func TestJob_TakesOrderingFromPayload(t *testing.T) {
	f := newFixture(t)
	f.receive(toJobs("jobs", "f", `{"user":"u","rank":3}`))
	f.receive(call(protocol.FunctionEnqueue, `{"queue":"jobs","function_id":"f","data":{"user":"u","rank":3}}`))
	if len(f.submitted) != 2 {
		t.Fatalf("got %d submissions, want 2", len(f.submitted))
	}
	for i, r := range f.submitted {
		if m := r.Message; r.Route.Queue != scope.JobsQueue("jobs") || m.Group != "u" || m.Priority != 3 || m.Headers[protocol.HeaderFunction][0] != "f" || r.IsCall != (i == 1) {
			t.Errorf("job %d: got %+v, want function f in group u with priority 3", i, r)
		}
	}
}

func TestPublish_RefusedWhileShardCannotAccept(t *testing.T) {
	for name, prepare := range map[string]func(*fixture){
		"draining":      func(f *fixture) { f.Drain() },
		"without lease": func(f *fixture) { f.lease = lease.NotHeld },
		"closed":        func(f *fixture) { f.submitErr = publish.ErrShardMoving },
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			prepare(f)
			f.receive(toQueue(nil))
			f.expectRefusal("reply", protocol.CodeUnavailable)
		})
	}
}

func stamped(sequence uint64, header nats.Header) *nats.Msg {
	m := toQueue(header)
	m.Subject = clientwire.ShardSubject(0, m.Subject)
	m.Reply = fmt.Sprintf("producer.%d-0-1.id", sequence)
	return m
}

func TestStampedPublish_RecordsPositionOfRejection(t *testing.T) {
	f := newFixture(t)
	f.receive(stamped(1, nil))
	for _, sequence := range []uint64{2, 0} {
		m := stamped(sequence, nats.Header{protocol.HeaderDedup: {""}})
		f.receive(m)
		f.expectRefusal(m.Reply, protocol.CodeInvalidArgs)
	}
	if len(f.submitted) != 1 || f.submitted[0].Stamp.Sequence != 1 || !slices.Equal(f.rejected, []uint64{2}) {
		t.Errorf("got submissions %+v and rejections %v, want sequences 1 and 2", f.submitted, f.rejected)
	}
}

func TestStampedPublish_DroppedSilentlyWithoutLease(t *testing.T) {
	f := newFixture(t)
	f.lease = lease.NotHeld
	f.receive(stamped(1, nil))
	if refused := f.opts.Replier.Refused(); len(f.sent)+len(f.submitted) != 0 || refused != 1 {
		t.Errorf("got %d replies, %d submissions and %d refusals, want 0, 0 and 1", len(f.sent), len(f.submitted), refused)
	}
	f.full, f.submitErr = true, publish.ErrShardMoving // full storage blocks renewals, so its error must still be sent
	m := stamped(1, nil)
	f.receive(m)
	f.expectRefusal(m.Reply, protocol.CodeUnavailable)
}

func TestForward_ReachesOwnerAtMostOnce(t *testing.T) {
	for _, m := range []*nats.Msg{
		toQueue(nil), {Subject: clientwire.SubjectPublishTopic + "t"}, toJobs("jobs", "f", `{"user":1}`),
		call(protocol.FunctionEnqueue, `{"queue":"jobs","function_id":"f","data":{"user":1}}`), call(clientwire.FunctionPublish, `{"topic":"t","data":1}`),
	} {
		other, owner := newFixture(t), newFixture(t)
		other.detach()
		other.receive(m)
		forwarded := other.takeSent()
		other.receive(forwarded)
		other.expectRefusal("reply", protocol.CodeUnavailable)
		owner.receive(forwarded)
		if len(owner.submitted) != 1 || owner.submitted[0].Reply != "reply" {
			t.Errorf("%s: got submissions %+v at the owner, want one with the publisher's reply subject", m.Subject, owner.submitted)
		}
	}
}

func TestForward_RefusesNATSTracingHeaders(t *testing.T) {
	f := newFixture(t)
	f.detach()
	for _, m := range []*nats.Msg{toQueue(nil), call(clientwire.FunctionPublish, `{"topic":"t","data":1}`)} {
		m.Header = nats.Header{"Nats-Trace-Dest": {"$KV.WAYBILL_users.user.admin"}}
		f.receive(m)
		f.expectRefusal("reply", protocol.CodeReservedHeader)
	}
}

func TestForward_FailsOnlyPublishesThatOwnerMayHaveMissed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		f.detach()
		go f.Run(t.Context()) // synctest.Test waits for it
		send := func(reply string) {
			m := toQueue(nil)
			m.Reply = reply
			f.receive(m)
		}
		send("before")
		f.takeSent()
		<-time.After(ownerPollInterval + 1)
		if got, want := f.takeSent().Subject, f.ProbeEndpoint(0).Subject; got != want {
			t.Errorf("got a probe on %s, want %s", got, want)
		}
		send("after")
		f.takeSent()
		f.HandleProbeReply("router-00", &nats.Msg{})
		f.HandleProbeReply("router-00", &nats.Msg{Header: nats.Header{protocol.HeaderStatus: {"503"}}})
		f.expectRefusal("after", protocol.CodeTimeout)
		send("ownerless")
		f.expectRefusal("ownerless", protocol.CodeUnavailable)
		f.HandleProbeReply("router-00", &nats.Msg{})
		send("owned")
		f.takeSent()
		f.Attach(0, f)
		f.expectRefusal("owned", protocol.CodeTimeout)
	})
}

func TestDetach_KeepsReopenedShard(t *testing.T) {
	f := newFixture(t)
	f.Attach(0, f)
	f.detach()
	f.receive(toQueue(nil))
	if len(f.submitted) != 1 {
		t.Errorf("got %d submissions, want 1", len(f.submitted))
	}
}

func (*fixture) IsConnected() bool { return true }
