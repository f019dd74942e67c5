package remote

import (
	"context"
	"encoding/json"
	"errors"
	"time"

	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

const (
	// sweepDelay is the time between the deletion of a queue and each later check. It also limits that check.
	sweepDelay = 30 * time.Second
	// maxSweepsInUse is the number of checks after which a queue that is in use is left on the broker.
	maxSweepsInUse = 10
)

// sweeper deletes the queues of executions that reappear after their deletion. A broker can execute a cancelled or
// timed-out request late, and can lose a deletion in a crash.
//
// The ledger keeps the record of a deleted queue until sweepDelay has passed without a reason for doubt. Only such a
// reason causes requests to the broker, one queue at a time.
type sweeper struct {
	*shardEnv

	byQueue map[string]*deletedQueue
	line    []*deletedQueue // by due time; the first is being checked or has a timer
}

// deletedQueue is a queue whose deletion the broker has confirmed.
type deletedQueue struct {
	queue      string
	handle     driver.Queue
	delays     []int64
	epoch      uint64 // the connection's epoch before the last requests for the queue
	isDoubtful bool   // a request for the queue may still take effect
	inUse      int    // the checks that have found a message or a consumer
	due        time.Time
}

var errInUse = errors.New("the queue has messages, dead letters or consumers")

// add records that the broker has deleted a queue.
func (s *sweeper) add(p *queueState) {
	value, err := json.Marshal(queueRecord{Holding: p.delays(), Removed: true, Confirmed: true})
	if err == nil {
		err = s.ledger.PutMetadata(s.queueKey(p.queue), value, nil)
	}
	if err != nil {
		s.log.Error("failed to persist queue metadata", "queue", p.queue, "error", err)
	}
	s.watch(p)
}

// watch schedules the first check of a queue that the ledger records as deleted.
func (s *sweeper) watch(p *queueState) {
	d := &deletedQueue{queue: p.queue, handle: p.handle, delays: p.delays(), epoch: p.firstEpoch, isDoubtful: p.isDoubtful}
	s.byQueue[d.queue], d.due = d, time.Now().Add(sweepDelay)
	if s.line = append(s.line, d); len(s.line) == 1 {
		s.after(sweepDelay, s.advance)
	}
}

// handOver ends the checks of a name that p uses again. p then deletes what the earlier queue may have left.
func (s *sweeper) handOver(p *queueState) {
	d := s.byQueue[p.queue]
	if d == nil {
		return
	}
	delete(s.byQueue, p.queue)
	p.followsRemoval, p.isDoubtful = true, true // a check may be running
	for _, ms := range d.delays {
		p.holding[ms] = struct{}{}
	}
}

// advance handles the queues that are due, up to the first that needs the broker.
func (s *sweeper) advance() {
	for ; len(s.line) > 0; s.line[0], s.line = nil, s.line[1:] {
		switch d := s.line[0]; {
		case s.byQueue[d.queue] != d:
		case time.Now().Before(d.due):
			s.after(max(time.Until(d.due), time.Second), s.advance) // the minimum batches the ledger's changes
			return
		case broker.RecordsQueue(s.ledger.Metadata(s.queueKey(d.queue))): // another connection to the broker uses the name
			delete(s.byQueue, d.queue)
		case s.conn.Unavailable() != nil:
			s.postpone(d, true)
		case d.isDoubtful || d.epoch != s.conn.Epoch():
			s.sweep(d)
			return
		default:
			s.forget(d)
		}
	}
}

// sweep deletes d again unless it is in use, and then continues with the next queue.
func (s *sweeper) sweep(d *deletedQueue) {
	d.epoch = s.conn.Epoch()
	s.setup.Do(d.queue, func(ctx context.Context) {
		err := s.removeIfUnused(ctx, d)
		s.post(func() {
			if errors.Is(err, errInUse) {
				d.inUse++
			}
			switch {
			case s.byQueue[d.queue] != d:
			case d.inUse < maxSweepsInUse:
				s.postpone(d, err != nil)
			default:
				s.log.Warn("deleted queue exists again and is in use; leaving it on the broker", "queue", d.queue, "error", err)
				s.forget(d)
			}
			s.line[0], s.line = nil, s.line[1:]
			s.advance()
		})
	})
}

func (s *sweeper) removeIfUnused(ctx context.Context, d *deletedQueue) error {
	ctx, cancel := context.WithTimeout(ctx, sweepDelay)
	defer cancel()
	switch depth, err := s.owner.Depth(ctx, d.queue, d.delays); {
	case err != nil:
		return err
	case depth != driver.Depth{}:
		return errInUse
	default:
		return d.handle.Remove(ctx, d.delays)
	}
}

func (s *sweeper) postpone(d *deletedQueue, isDoubtful bool) {
	d.isDoubtful, d.due = isDoubtful, time.Now().Add(sweepDelay)
	s.line = append(s.line, d)
}

func (s *sweeper) forget(d *deletedQueue) {
	delete(s.byQueue, d.queue)
	s.deleteQueueRecord(d.queue)
}
