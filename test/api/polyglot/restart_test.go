//go:build integration

package polyglot_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/test/harness"
	"github.com/waybill-mq/waybill/test/harness/secured"
)

// restartLoad sends requests through a driver, without waiting for their replies.
type restartLoad struct {
	*driver

	sent  []int
	calls []string // by name
}

// sendRound publishes a message whose handler emits a follow-up, enqueues a job, calls a function, and sends requests to
// the router and the registry.
func (l *restartLoad) sendRound() {
	name := fmt.Sprint("load-", len(l.sent))
	parent := instruction{Do: "sleep", Name: name, DelayMs: 20, Emit: encode([]object{{"route": "next", "data": ok(name + "-next")}})}
	l.sent = append(l.sent,
		l.send("publish", object{"to": queue("load", "first"), "data": parent.String()}),
		l.send("publish", object{"to": object{"queue": "default", "namespace": "default", "function": "job"}, "data": ok(name + "-job")}),
		l.send("status", object{"execution": "load"}),
		l.send("define", object{"queue": "mails", "options": object{"max_retries": 2}}),
	)
	l.call(instruction{Do: "sleep", Name: name + "-call", DelayMs: 20}, nil)
}

// call calls the function that another process serves.
func (l *restartLoad) call(i instruction, options object) {
	l.calls = append(l.calls, i.Name)
	l.sent = append(l.sent, l.send("call", with(options, object{"namespace": "default", "function": "called", "input": i.String()})))
}

// A handler and a call run throughout the restart. If the shutdown waited for them, the test would time out.
func TestPlannedRestart_OfSingleNodeCausesNoError(t *testing.T) {
	t.Parallel()
	forEachLanguage(t, func(t *testing.T, l *language) {
		m := harness.Start(t, "--drain-timeout", "1h")
		d := &restartLoad{driver: l.start(t, m.URL, nil)}
		for _, route := range []string{"held", "first", "next"} {
			d.work("load", route, nil)
		}
		d.must("handle", object{"ref": "job", "namespace": "default", "function": "job"})
		publish(t, m.Connect(), client.Queue("load", "held"), instruction{Do: "hold", Name: "held"})
		d.awaitStart("held", 1)
		callee := l.start(t, m.URL, nil)
		callee.must("handle", object{"ref": "called", "namespace": "default", "function": "called"})
		d.call(instruction{Do: "hold", Name: "held"}, object{"timeout_ms": harness.Timeout.Milliseconds()})
		callee.awaitStart("held", 0)

		restarted, loaded := make(chan struct{}), make(chan int, 1)
		go func() {
			const maxRounds = 2000
			rounds := 0
			defer func() { loaded <- rounds }()
			for ticks := time.Tick(20 * time.Millisecond); rounds < maxRounds; rounds++ {
				select {
				case <-ticks:
					d.sendRound()
				case <-restarted:
					return
				}
			}
		}()
		func() {
			defer close(restarted)
			for range 2 {
				acknowledged := m.Queue("load", "next").Counters["acknowledged"]
				harness.Await(t, "the load is handled", func() bool { return m.Queue("load", "next").Counters["acknowledged"] > acknowledged+10 })
				m.Terminate()
				m.Restart()
			}
			callee.release("held")
		}()
		rounds := uint64(<-loaded)
		for _, seq := range d.sent {
			if reply := d.reply(seq); reply.Code != "" || reply.Error != "" {
				t.Errorf("got %s, want no error", reply)
			}
		}
		d.release("held")
		for route, n := range map[string]uint64{"held": 1, "first": rounds, "next": rounds} {
			awaitCounters(t, m, "load", route, map[string]uint64{"published": n, "acknowledged": n, "failed": 0})
		}
		d.checkStarts("held", 1)
		for _, name := range d.calls {
			callee.checkStarts(name, 1)
		}
	})
}

// The caller is frozen, so it misses the notice of the stop and reconnects after the worker has sent its reply. Its next
// call finds no worker at first.
func TestPlannedRestart_WaitsForOtherEndOfCall(t *testing.T) {
	t.Parallel()
	forEachLanguage(t, func(t *testing.T, l *language) {
		m := harness.Start(t)
		caller, callee := l.start(t, m.URL, nil), l.start(t, m.URL, nil)
		function := object{"namespace": "default", "function": "called", "timeout_ms": harness.Timeout.Milliseconds()}
		callee.must("handle", object{"ref": "called", "namespace": "default", "function": "called"})
		input := instruction{Do: "hold", Name: "held"}.String()
		held := caller.send("call", with(function, object{"input": input}))
		callee.awaitStart("held", 0)

		caller.Pause()
		m.Terminate()
		m.Exit(harness.Timeout)
		callee.release("held")
		m.Restart()
		callee.must("define", object{"queue": "mails", "options": object{}}) // waits for the reconnect
		caller.Resume()
		if reply := caller.reply(held); reply.Output != input {
			t.Errorf("got %s, want the output %s", reply, input)
		}

		early := caller.send("call", with(function, object{"function": "late", "input": ok("early")}))
		caller.must("define", object{"queue": "mails", "options": object{}})
		callee.must("handle", object{"ref": "late", "namespace": "default", "function": "late"})
		if reply := caller.reply(early); reply.Output != ok("early") {
			t.Errorf("got %s, want the output %s", reply, ok("early"))
		}
		callee.checkStarts("held", 1)
		callee.checkStarts("early", 1)
	})
}

func TestStopNotice_ReachesUsersAndHoldsTheirCalls(t *testing.T) {
	t.Parallel()
	m := secured.Start(t)
	notices := make(chan *nats.Msg, 1)
	bystander := m.Connect(t, m.AddUser(t, "bystander", wire.RoleProducer, wire.Restrictions{}))
	sub, err := bystander.Subscribe(clientwire.StopSubject("bystander"), func(notice *nats.Msg) { notices <- notice })
	if err := errors.Join(err, sub.AutoUnsubscribe(1), bystander.Flush()); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { // after the subtests
		if err := m.Stop(context.Background()); err != nil {
			t.Error(err)
		}
		harness.Receive(t, "the notice of the stop", notices)
	})

	forEachLanguage(t, func(t *testing.T, l *language) {
		user, service := m.AddUser(t, l.name, wire.RoleWorker, wire.Restrictions{}), m.Connect(t, m.Service)
		// notify sends a notice, and reports whether the client had subscribed to it.
		notify := func() bool {
			inbox, refusals := nats.NewInbox(), make(chan *nats.Msg, 1)
			_, err := service.ChanSubscribe(inbox, refusals)
			if err := errors.Join(err, service.PublishRequest(clientwire.StopSubject(l.name), inbox, nil), service.FlushTimeout(harness.Timeout)); err != nil {
				t.Fatal(err)
			}
			return len(refusals) == 0
		}
		d := l.start(t, m.NATS(), object{"nkey": user.Auth.NKey, "ca": user.Auth.CA})
		function := object{"namespace": l.name, "function": "called"}
		d.must("handle", with(function, object{"ref": "called"}))
		if !notify() {
			t.Fatal("got no subscriber of the notice, want the worker")
		}
		harness.Await(t, "the confirmation", func() bool { return !notify() })
		d.must("call", with(function, object{"input": ok("held"), "timeout_ms": harness.Timeout.Milliseconds()}))
		if !notify() {
			t.Error("got the call's result during the hold, want it after the hold has expired")
		}
	})
}
