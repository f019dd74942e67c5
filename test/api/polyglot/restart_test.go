//go:build integration

package polyglot_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/harness"
)

// restartLoad sends requests through a driver, without waiting for their replies.
type restartLoad struct {
	*driver

	sent   []int
	rounds int
}

// roundsPerDefinition keeps the definitions below the rate of the registry, which serves them one at a time.
const roundsPerDefinition = 5

// sendRound publishes a message whose handler emits a follow-up, enqueues a job, and sends requests to the router and
// the registry.
func (l *restartLoad) sendRound() {
	name := fmt.Sprint("load-", len(l.sent))
	parent := instruction{Do: "sleep", Name: name, DelayMs: 20, Emit: encode([]object{{"route": "next", "data": ok(name + "-next")}})}
	l.sent = append(l.sent,
		l.send("publish", object{"to": queue("load", "first"), "data": parent.String()}),
		l.send("publish", object{"to": object{"queue": "default", "namespace": "default", "function": "job"}, "data": ok(name + "-job")}),
		l.send("status", object{"execution": "load"}),
	)
	l.rounds++
	if l.rounds%roundsPerDefinition == 0 {
		l.sent = append(l.sent, l.send("define", object{"queue": "mails", "options": object{"max_retries": 2}}))
	}
}

// A handler runs throughout the restart. If the shutdown waited for it, the test would time out.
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
	})
}
