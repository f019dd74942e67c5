package remote

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

const (
	// verifyInterval is how long a successful declaration or verification is trusted.
	verifyInterval = 5 * time.Second
	// warningDuration is how long the broker's warnings list a queue that was found missing.
	warningDuration = 10 * time.Minute
)

// verification tracks whether a declared queue can still be assumed to exist on the broker.
// A queue that receives publishes is verified in the background. An idle queue causes no
// requests: its verification expires, and its next publish waits for a new one.
type verification struct {
	epoch     uint64 // the connection's epoch (see driver.Conn) when the last successful check started
	valid     bool
	used      bool // a publish has relied on the last check
	scheduled bool // the expiry timer is running
}

func (v *verification) isCurrent(epoch uint64) bool { return v.valid && v.epoch == epoch }

// markVerified records a successful check that started in epoch, and schedules its expiry.
func (s *topology) markVerified(p *queueState, epoch uint64) {
	v := &p.verification
	v.epoch, v.valid = epoch, true
	if v.scheduled {
		return
	}
	v.scheduled = true
	s.after(verifyInterval, func() {
		v.valid, v.used, v.scheduled = v.valid && v.used, false, false
		if v.valid && p.declared && !p.declaring && s.queues[p.queue] == p {
			s.verify(p)
		}
	})
}

// verify checks a declared queue on the broker and declares it again if a part is missing.
func (s *topology) verify(p *queueState) {
	p.declaring = true
	epoch, topic := s.conn.Epoch(), p.topic
	s.setup.Do(p.queue, func(ctx context.Context) {
		intact, err := p.handle.Verify(ctx, topic)
		s.post(func() {
			p.declaring = false
			switch {
			case err != nil:
				p.verification.valid = false
				s.notifyWaiters(p, err)
			case !intact && s.queues[p.queue] == p:
				s.reportMissing(p)
				p.declared = false
				s.ensureReady(p, func(error) {}) // after a failure, the next publish declares it
			default:
				s.markVerified(p, epoch)
				s.proceed(p)
			}
		})
	})
}

// reportMissing logs a missing queue and lists it in the broker's warnings for warningDuration.
func (s *topology) reportMissing(p *queueState) {
	s.log.Error("queue or topic binding is missing on the broker; recreating it", "queue", p.queue, "topic", p.topic)
	warning := fmt.Sprintf("queue %q or its topic binding was missing on the broker at %s; messages may have been lost (run `waybill mesh reconcile`)",
		p.queue, meshtime.Now().Format(time.RFC3339))
	discard := slog.New(slog.DiscardHandler)
	s.owner.warnings.SetWarnings(discard, warning, warning)
	s.owner.running.Go(func() {
		driverutil.Sleep(s.owner.ctx, warningDuration)
		s.owner.warnings.SetWarnings(discard, warning)
	})
}
