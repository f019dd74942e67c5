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
// them. It warns only if a queue's current sample equals its previous one in samples.
func (b *Broker) reportStranded(ctx context.Context, queues []string, samples map[string]strandedSample) error {
	requests := make([]request, 0, 2*len(queues))
	for _, q := range queues {
		requests = append(requests, request{resource: onQueue(q), attribute: deliveringCount}, request{resource: onQueue(q), attribute: consumerCount})
	}
	n, err := b.numbers(ctx, nil, requests...)
	if err != nil {
		return err
	}
	for i, q := range queues {
		delivered, consumers := n[2*i], n[2*i+1]
		now, subscriptions := strandedSample{orphaned: delivered}, int64(0)
		if x := b.sessions.Get(q); x != nil {
			now.session, now.seq = x, x.currentSeq()
			known, all := x.accounted()
			now.orphaned, subscriptions = delivered-known, all
		}
		before := samples[q]
		delete(samples, q)
		if now.orphaned <= 0 || consumers != subscriptions {
			b.SetWarnings(b.Log, strandedSourcePrefix+q)
			continue
		}
		if samples[q] = now; now == before {
			b.SetWarnings(b.Log, strandedSourcePrefix+q, fmt.Sprintf("queue %s has %d stranded messages that count as delivered but have no consumer, which can follow a lost connection; restart the broker to redeliver them", q, now.orphaned))
		}
	}
	return nil
}

func (x *session) currentSeq() uint64 {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.lastSeq
}

const strandedSourcePrefix = "stranded in "
