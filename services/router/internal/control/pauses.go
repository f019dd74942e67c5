package control

import (
	"context"
	"encoding/json"
	"log/slog"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

// pauseKeyPrefix, followed by a queue name, is the ledger metadata key of a pauseRecord.
const pauseKeyPrefix = "paused/"

// pauseRecord is the stored state of a paused queue.
type pauseRecord struct {
	At    time.Time `json:"at"`
	Actor string    `json:"actor,omitempty"`
}

// PauseStep asks a shard to pause or resume queues.
type PauseStep struct {
	wire.QueuePauseRequest

	// HasDeadLetters reports that Queue exists in the dlq service, so the shard selects it even if it
	// has no state for it.
	HasDeadLetters bool `json:"has_dead_letters,omitempty"`
}

// Pauses stores which of a shard's queues are paused. A paused queue accepts publishes and outcomes,
// but delivers nothing and leaves its messages on their remote broker.
type Pauses struct {
	*Shard
	Log    *slog.Logger
	Ledger stores.Metadata

	byQueue map[string]pauseRecord
}

// Restore pauses the queues that a previous owner of the shard has paused. It must run before any
// consumer is attached.
func (p *Pauses) Restore() {
	p.byQueue = make(map[string]pauseRecord)
	for name, value := range stores.WithPrefix(p.Ledger, pauseKeyPrefix) {
		var record pauseRecord
		if err := json.Unmarshal(value, &record); err != nil {
			p.Log.Error("failed to read who paused the queue; it stays paused", "queue", name, "error", err)
		}
		p.byQueue[name] = record
		p.Queues.GetOrCreate(name).SetPaused(true)
	}
}

// Pause pauses the selected queues and returns once that is committed. It returns UNSUPPORTED if their
// broker would drop the messages.
func (p *Pauses) Pause(ctx context.Context, r PauseStep) (wire.QueuePauseReply, error) {
	return p.apply(ctx, r, true)
}

// Resume resumes the selected queues and returns once that is committed.
func (p *Pauses) Resume(ctx context.Context, r PauseStep) (wire.QueuePauseReply, error) {
	return p.apply(ctx, r, false)
}

func (p *Pauses) apply(ctx context.Context, r PauseStep, paused bool) (wire.QueuePauseReply, error) {
	var reply wire.QueuePauseReply
	err := p.Commit(ctx, func() error {
		selected := p.selectQueues(wire.QueuesRequest{Queue: r.Queue, Topic: r.Topic, Execution: r.Execution})
		if r.HasDeadLetters {
			selected = []*queue.Queue{p.Queues.GetOrCreate(r.Queue)}
		}
		for _, q := range selected {
			if paused && q.IsEphemeral() {
				return protocol.Errorf(protocol.CodeUnsupported, "cannot pause %s: broker %s stores no messages and would drop them; move the topic to a durable broker", q.Name, q.Remote().Name())
			}
		}
		for _, q := range selected {
			reply.Queues++
			if q.IsPaused() == paused {
				continue
			}
			if err := p.set(q, paused, r.Actor); err != nil {
				return err
			}
			reply.Changed++
		}
		return nil
	})
	if err != nil {
		return wire.QueuePauseReply{}, err
	}
	return reply, nil
}

func (p *Pauses) set(q *queue.Queue, paused bool, actor string) error {
	var record *pauseRecord
	if paused {
		record = &pauseRecord{At: time.Unix(0, p.Clock.Wall).UTC(), Actor: actor}
	}
	if err := stores.PutJSON(p.Ledger, pauseKeyPrefix+q.Name, record, nil); err != nil {
		return err
	}
	q.SetPaused(paused)
	if paused {
		p.byQueue[q.Name] = *record
	} else {
		delete(p.byQueue, q.Name)
	}
	if q.TotalConcurrency() > 0 { // a removed queue has no consumer, and must not be declared on its broker again
		p.refresh(q)
	}
	return nil
}

// Forget ends the pause of a queue that is being removed, so that a new queue of the same name delivers.
func (p *Pauses) Forget(name string) {
	if _, paused := p.byQueue[name]; !paused {
		return
	}
	if err := p.set(p.Queues.GetOrCreate(name), false, ""); err != nil {
		p.Log.Error("failed to end the pause of a removed queue", "queue", name, "error", err)
	}
}

// Describe adds the pause of a queue, if it has one, to info.
func (p *Pauses) Describe(info *wire.QueueInfo) {
	record, paused := p.byQueue[info.Queue]
	info.Paused, info.PausedAt, info.PausedBy = paused, record.At, record.Actor
}

// Count returns the number of paused queues.
func (p *Pauses) Count() int { return len(p.byQueue) }
