//go:build !no_rabbitmq

package rabbitmq

import (
	"context"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// nackCauses describes a nack whose cause is not known.
const nackCauses = "the queue was full, or its process or leader is unavailable"

// nackProbeTimeout limits the time for which explainNack delays the result of a write.
const nackProbeTimeout = 2 * time.Second

// backlogState is the result of probing a queue after a nack.
type backlogState int

const (
	backlogUnknown backlogState = iota // the queue is missing or does not respond
	backlogEmpty
	backlogPresent
)

// explainNack returns driver.ErrFull if a length limit accounts for a nack from the given queues, and otherwise
// cause. A nack has no reason, and AMQP cannot read a queue's policy. However, a limit is the only reason for which
// a working queue refuses a message, and a full queue has ready messages.
func (p *prober) explainNack(ctx context.Context, cause error, queues []string, probe func(context.Context, string) backlogState) error {
	ctx, cancel := context.WithTimeout(ctx, nackProbeTimeout)
	defer cancel()
	states := make([]backlogState, len(queues))
	for i, queue := range queues {
		if states[i] = probe(ctx, queue); states[i] == backlogUnknown {
			return cause
		}
	}
	const limit = "has reached max-length or max-length-bytes; drain or purge it, or raise the limit, and retry"
	switch {
	case !slices.Contains(states, backlogPresent):
		return cause
	case len(queues) > 1:
		return driverutil.PartlyStored(p.FullError("refuses writes to a subscriber's queue, which %s", limit))
	default:
		return p.FullError("refuses writes to queue %s, which %s", queues[0], limit)
	}
}

// probeBacklog reports whether a queue responds and has ready messages. A full queue refuses all pipelined
// messages at once, so concurrent calls share one request. That request ends with its connection at the latest.
func (p *prober) probeBacklog(ctx context.Context, queue string) backlogState {
	result := p.nackProbes.DoChan(queue, func() (any, error) {
		switch q, exists, slow, err := p.timedPassive(ctx, queue); {
		case err != nil || !exists || slow:
			return backlogUnknown, nil //nolint:nilerr // the state represents the failure
		case q.Messages == 0:
			return backlogEmpty, nil
		default:
			return backlogPresent, nil
		}
	})
	select {
	case r := <-result:
		state, _ := r.Val.(backlogState)
		return state
	case <-ctx.Done():
		return backlogUnknown
	}
}
