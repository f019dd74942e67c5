package control

import (
	"context"
	"encoding/json"
	"log/slog"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

// pauseKeyPrefix, followed by a queue name, is the ledger metadata key of a pauseRecord. The name of a
// queue without a route stands for the future queues of its execution.
const pauseKeyPrefix = "paused/"

// pauseRecord is the stored state of a paused queue.
type pauseRecord struct {
	At    time.Time `json:"at"`
	Actor string    `json:"actor,omitempty"`

	isInherited bool // from the execution, and not stored
}

// Pauses stores which of a shard's queues are paused. A paused queue accepts publishes and outcomes,
// but delivers nothing and leaves its messages on their remote broker.
type Pauses struct {
	*Shard
	Log    *slog.Logger
	Ledger stores.Metadata

	byQueue, byExecution map[string]pauseRecord
}

// Restore pauses the queues that a previous owner of the shard has paused. It must run before any
// consumer is attached.
func (p *Pauses) Restore() {
	p.byQueue, p.byExecution = make(map[string]pauseRecord), make(map[string]pauseRecord)
	for name, value := range stores.WithPrefix(p.Ledger, pauseKeyPrefix) {
		var record pauseRecord
		if err := json.Unmarshal(value, &record); err != nil {
			p.Log.Error("failed to read who paused the queue; it stays paused", "queue", name, "error", err)
		}
		if execution := scope.ExecutionOf(name); name == scope.ScopedName(execution, "") {
			p.byExecution[execution] = record
			continue
		}
		p.byQueue[name] = record
		p.Queues.GetOrCreate(name).SetPaused(true)
	}
	for name := range p.Queues.Names() {
		p.Inherit(name)
	}
}

// Inherit pauses a new queue if its execution is paused.
func (p *Pauses) Inherit(name string) {
	if record, paused := p.byExecution[scope.ExecutionOf(name)]; paused && !p.HasOwn(name) {
		record.isInherited = true
		p.byQueue[name] = record
		p.Queues.Lookup(name).SetPaused(true)
	}
}

// HasOwn reports whether a queue's pause is stored under its own name.
func (p *Pauses) HasOwn(name string) bool {
	record, paused := p.byQueue[name]
	return paused && !record.isInherited
}

// HasExecution reports whether an execution is paused.
func (p *Pauses) HasExecution(execution string) bool {
	_, paused := p.byExecution[execution]
	return paused
}

// SetExecution pauses or resumes the future queues of an execution.
func (p *Pauses) SetExecution(execution string, paused bool, actor string) error {
	if p.HasExecution(execution) == paused {
		return nil
	}
	return p.store(p.byExecution, execution, scope.ScopedName(execution, ""), paused, actor)
}

// store stages the pause of the named queue, or its end, and records it in records under key.
func (p *Pauses) store(records map[string]pauseRecord, key, name string, paused bool, actor string) error {
	if !paused {
		delete(records, key)
		return p.Ledger.PutMetadata(pauseKeyPrefix+name, nil, nil)
	}
	records[key] = pauseRecord{At: time.Unix(0, p.Clock.Wall).UTC(), Actor: actor}
	return stores.PutJSON(p.Ledger, pauseKeyPrefix+name, new(records[key]), nil)
}

// Pause pauses the selected queues and returns once that is committed. It returns UNSUPPORTED if their
// broker would drop the messages.
func (p *Pauses) Pause(ctx context.Context, r wire.QueuePauseRequest) (wire.QueuePauseReply, error) {
	return p.apply(ctx, r, true)
}

// Resume resumes the selected queues and returns once that is committed.
func (p *Pauses) Resume(ctx context.Context, r wire.QueuePauseRequest) (wire.QueuePauseReply, error) {
	return p.apply(ctx, r, false)
}

func (p *Pauses) apply(ctx context.Context, r wire.QueuePauseRequest, paused bool) (wire.QueuePauseReply, error) {
	var reply wire.QueuePauseReply
	err := p.Commit(ctx, func() error {
		if execution := scope.ExecutionOf(r.Queue); !paused && p.HasExecution(execution) {
			return protocol.Errorf(protocol.CodeConflict, "cannot resume %s while execution %s is paused: resume the execution, and pause single queues instead", r.Queue, execution)
		}
		selected := p.selectQueues(wire.QueuesRequest{Queue: r.Queue, Topic: r.Topic, Execution: r.Execution})
		for _, q := range selected {
			if paused && q.IsEphemeral() {
				return protocol.Errorf(protocol.CodeUnsupported, "cannot pause %s: broker %s stores no messages and would drop them; move the topic to a durable broker", q.Name, q.Remote().ID)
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
		if r.Execution == "" || paused && len(selected) == 0 {
			return nil
		}
		return p.SetExecution(r.Execution, paused, r.Actor)
	})
	if err != nil {
		return wire.QueuePauseReply{}, err
	}
	return reply, nil
}

func (p *Pauses) set(q *queue.Queue, paused bool, actor string) error {
	if err := p.store(p.byQueue, q.Name, q.Name, paused, actor); err != nil {
		return err
	}
	q.SetPaused(paused)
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
