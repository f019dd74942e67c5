package remote

import (
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/services/router/broker"
)

const (
	// overdueAfter is the age at which an unconfirmed copy stops counting toward the prefetch window. It
	// exceeds the time for which RabbitMQ's driver delays the first write to a new queue.
	overdueAfter      = 2 * time.Second
	overdueCheckDelay = time.Second
	// maxExtraPrefetch limits the stuck messages for which a window is widened, because they stay in memory.
	maxExtraPrefetch = 256
)

// stuckMessages tracks the messages of a queue that cannot be settled although their handlers have finished. They
// would fill the prefetch window and stop the queue, so the window is widened by their number.
//
// A message whose copy is unconfirmed is not moved into the mesh, because the broker may still store the copy. RabbitMQ
// does so when a resource alarm ends.
type stuckMessages struct {
	copies     map[*liveMessage]time.Time // the start of each retry or dead letter that is being written
	overdue    int                        // the number of copies that were older than overdueAfter at the latest check
	isChecking bool
	kept       map[*liveMessage]bool // see broker.DueKept
}

// watchCopy records that a copy of v is being written.
func (s *shardEnv) watchCopy(v *liveMessage) {
	p := v.queue
	if p.stuck.copies == nil {
		p.stuck.copies = make(map[*liveMessage]time.Time)
	}
	p.stuck.copies[v] = time.Now()
	if !p.stuck.isChecking {
		s.scheduleOverdueCheck(p)
	}
}

func (s *shardEnv) scheduleOverdueCheck(p *queueState) {
	p.stuck.isChecking = true
	s.after(overdueCheckDelay, func() {
		overdue := 0
		for _, start := range p.stuck.copies {
			if time.Since(start) >= overdueAfter {
				overdue++
			}
		}
		if overdue != p.stuck.overdue {
			p.stuck.overdue = overdue
			p.applyPrefetch()
		}
		if p.stuck.isChecking = false; len(p.stuck.copies) > 0 {
			s.scheduleOverdueCheck(p)
		}
	})
}

// updateKept records whether v is a live message with the due time broker.DueKept, and updates the broker's warnings.
func (s *shardEnv) updateKept(v *liveMessage, isLive bool) {
	p, isKept := v.queue, isLive && v.meta.Due == broker.DueKept
	switch {
	case isKept == p.stuck.kept[v]:
		return
	case !isKept:
		delete(p.stuck.kept, v)
	case p.stuck.kept == nil:
		p.stuck.kept = map[*liveMessage]bool{v: true}
	default:
		p.stuck.kept[v] = true
	}
	p.applyPrefetch()
	s.warnAboutKept(p)
}

// maxKeptWarnings limits the messages of one queue that the broker's warnings name.
const maxKeptWarnings = 10

func (s *shardEnv) warnAboutKept(p *queueState) {
	texts := make([]string, 0, len(p.stuck.kept))
	for v := range p.stuck.kept {
		texts = append(texts, fmt.Sprintf("message %s of %s is too large for a dead letter and stays in its queue, which stops if it is serial; release or cancel it with `waybill message delayed`", v.entry.ID, p.queue))
	}
	slices.Sort(texts)
	s.owner.warnings.SetWarnings(s.log, "kept "+p.queue, texts[:min(len(texts), maxKeptWarnings)]...)
}

// SetSpillError sets or removes the warning that blocked messages fill the queue's prefetch window.
func (s *topology) SetSpillError(queue string, err error) {
	var texts []string
	if err != nil {
		texts = append(texts, fmt.Sprintf("blocked messages of %s hold up later ones and cannot be moved into the mesh (%v); unblock or cancel that message", queue, err))
	}
	s.owner.warnings.SetWarnings(slog.New(slog.DiscardHandler), "spill "+queue, texts...) // the shard logs the failure
}
