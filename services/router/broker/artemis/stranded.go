//go:build !no_artemis

package artemis

import (
	"context"
	"fmt"
)

// strandedSample is a snapshot of a queue. Two equal samples show that the queue was idle between
// them.
type strandedSample struct {
	session  *session
	seq      uint64
	orphaned int64 // messages counted as delivered that no consumer has
}

// reportStranded warns about stranded messages, which count as delivered although no consumer has them. A lost
// STOMP 1.2 connection of another program can cause them (see stompVersion), and only a broker restart releases
// them. It warns only if a queue's current sample equals its previous one in samples. It also updates the warnings
// about undeliverable messages, which the broker counts in the same way.
func (b *Broker) reportStranded(ctx context.Context, queues []string, samples map[string]strandedSample) error {
	attributes := []string{deliveringCount, consumerCount, messageCount}
	requests := make([]request, 0, len(attributes)*len(queues))
	for _, q := range queues {
		for _, attribute := range attributes {
			requests = append(requests, request{resource: onQueue(q), attribute: attribute})
		}
	}
	n, err := b.numbers(ctx, nil, requests...)
	if err != nil {
		return err
	}
	for i, q := range queues {
		delivered, consumers, total := n[3*i], n[3*i+1], n[3*i+2]
		x, before := b.sessions.Get(q), samples[q]
		delete(samples, q)
		if x != nil {
			if err := x.checkSkipped(ctx); err != nil {
				b.Log.Warn("failed to count skipped messages", "queue", q, "error", err)
			}
		}
		now, isOrphaned := sampleOf(x, delivered, consumers)
		if isOrphaned && x != nil {
			if err := x.audit(ctx, now == before); err != nil {
				b.Log.Debug("failed to list delivered messages", "queue", q, "error", err)
			}
			now, isOrphaned = sampleOf(x, delivered, consumers)
		}
		switch {
		case x != nil && (x.screenErr() != nil || !isOrphaned):
			b.reportUnreadable(q, x.screenErr())
		case total == 0:
			b.reportUnreadable(q, nil)
		}
		if !isOrphaned {
			b.SetWarnings(b.Log, strandedSourcePrefix+q)
			continue
		}
		if samples[q] = now; now == before {
			b.SetWarnings(b.Log, strandedSourcePrefix+q, fmt.Sprintf("queue %s has %d stranded messages that count as delivered but have no consumer, which can follow a lost connection; restart the broker to redeliver them", q, now.orphaned))
		}
	}
	return nil
}

// sampleOf returns the sample of a queue, given its session or nil, and the broker's counts. isOrphaned reports
// whether some delivered messages belong neither to the session nor to another consumer.
func sampleOf(x *session, delivered, consumers int64) (s strandedSample, isOrphaned bool) {
	var known, subscriptions int64
	if x != nil {
		s.session, s.seq = x, x.currentSeq()
		known, subscriptions = x.accounted()
	}
	s.orphaned = delivered - known
	return s, s.orphaned > 0 && consumers == subscriptions
}

func (x *session) currentSeq() uint64 {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.lastSeq
}

const strandedSourcePrefix = "stranded in "
