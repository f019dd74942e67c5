package router_test

import (
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

func TestQuarantine_SharesReservationsBetweenRouters(t *testing.T) {
	t.Parallel()
	const subject = wire.SubjectEvent + "router.suspect"
	f := newFixture(t)
	f.setDecider(func(i wire.DecideItem) wire.Decision {
		return wire.Decision{Action: wire.ActionReturn, Attempt: i.Attempt, WorkerLost: wire.SuspectThreshold}
	})
	f.startRouter("a", nil)
	announcements, err := f.nc.SubscribeSync(subject)
	f.must(err)
	p := f.startWorker(queueOf("r"), nil)
	f.mustPublish("r")
	first := p.next()

	// A suspect is a message that may be crashing workers, and a worker runs only one at a time.
	// Router b announces that it gave this worker a suspect, and that the delivery has ended. The worker
	// stays reserved for another 3 s.
	announced := time.Now()
	f.must(f.nc.Publish(subject, []byte(p.record.ID+" b")))
	f.must(f.nc.Publish(subject, []byte(p.record.ID+" b ended")))
	f.queue("r") // a round trip through router a
	p.reply(first, protocol.Pending)
	suspect := p.next()
	if waited := time.Since(announced); waited < 3*time.Second {
		t.Errorf("suspect delivered %v after another router's reservation, want at least 3s", waited)
	}
	for _, want := range []string{"b", "b ended", "a", "a"} { // router a announces its own reservation and then renews it
		m, err := announcements.NextMsg(testTimeout)
		f.must(err)
		if got := strings.TrimPrefix(string(m.Data), p.record.ID+" "); got != want {
			t.Errorf("announcement from %q, want %q", got, want)
		}
	}
	p.reply(suspect, protocol.Acknowledged)
}
