package dlq

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/google/uuid"

	"github.com/waybill-mq/waybill/internal/ops/triage"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/tracing"
)

// hintInterval is how often a shard repeats the hints about its emptied queues.
const hintInterval = 20 * time.Second

// dlqShard owns one ledger of dead letters. It indexes those that have not been redriven or
// discarded. Payloads and error texts stay in the log and are read on demand.
type dlqShard struct {
	shardhost.Reader

	shards    *shardhost.RouterShards
	tracer    *tracing.Tracer // nil if tracing is disabled
	ledger    *ledger.Ledger
	newest    ledger.Key
	all       scopeIndex
	parents   map[parent]*scopeIndex // only parents that have dead letters
	byID      idTable
	writes    writeQueue
	inTransit keysInTransit
	redrives  redrives
	admit     admitFunc
	discarded map[string][]protocol.MessageID // by queue, for wire.VerbDiscarded
	hintedAt  time.Time
}

func newDLQShard(shards *shardhost.RouterShards, admit admitFunc, tracer *tracing.Tracer) *dlqShard {
	return &dlqShard{
		admit:     admit,
		discarded: map[string][]protocol.MessageID{},
		shards:    shards,
		tracer:    tracer,
		parents:   map[parent]*scopeIndex{},
		byID:      newIDTable(),
	}
}

// parent is a set of queues that has an index: those of a topic, an execution, an application, or an application within a
// topic or an execution.
type parent struct{ topic, execution, application string }

// parents returns the parents of a queue whose narrowest parent is p.
func (p parent) parents() []parent {
	switch {
	case p == parent{}:
		return nil
	case p.topic+p.execution != "" && p.application != "":
		return []parent{p, {topic: p.topic, execution: p.execution}, {application: p.application}}
	default:
		return []parent{p}
	}
}

// queueState is the shard's state for one queue. It is stored in ledger.Queue.OwnerState.
type queueState struct {
	index      scopeIndex
	parent     parent
	inHandover int64
	byRun      map[int64]int64 // the dead letters in index, by message.Meta.Run
}

func stateOf(q *ledger.Queue) *queueState {
	if slot, ok := q.OwnerState.(*queueState); ok {
		return slot
	}
	slot := &queueState{parent: parent{scope.SubscribedTopic(q.Name), scope.ExecutionOf(q.Name), scope.ApplicationOf(q.Name)}}
	q.OwnerState = slot
	return slot
}

// Ledger returns the shard's ledger.
func (d *dlqShard) Ledger() *ledger.Ledger { return d.ledger }

// InHandover returns the number of the queue's redriven dead letters that are still being
// transferred to the router shard that owns the queue.
func (d *dlqShard) InHandover(q *ledger.Queue) int64 { return stateOf(q).inHandover }

// Opened builds the indexes from the recovered ledger.
func (d *dlqShard) Opened(l *ledger.Ledger) {
	d.ledger = l
	var letters []*deadLetter
	for e := range l.Entries() {
		d.newest = max(d.newest, e.Key)
		l := d.track(e)
		if e.Decided {
			stateOf(e.Queue).inHandover++
			e.OwnerTag = tagRemoved
			d.inTransit.add(e, d.keyOf(e))
			continue
		}
		letters = append(letters, l)
	}
	slices.SortFunc(letters, compareDeadLetters) // sorted input lets each index insertion append instead of shifting items
	for _, one := range letters {
		d.insert(one)
	}
}

// Handle runs queued calls on the shard's goroutine.
func (d *dlqShard) Handle(calls []shardhost.Call[*dlqShard]) {
	for _, call := range calls {
		call(d)
	}
}

// Incoming accepts every message. It stores the time of the last failure in the otherwise unused
// due time, so that the sort order is available in memory without reading each record at startup.
func (d *dlqShard) Incoming(m *message.Message, meta *message.Meta) error {
	d.traceDeadLetter(m, meta)
	meta.Due = cmp.Or(meta.LastFailure, m.PublishedAt)
	return nil
}

// Committed updates the indexes after a ledger commit. If the commit is part of a bulk redrive or
// discard, Committed also notifies that operation's BatchTracker.
func (d *dlqShard) Committed(c *ledger.Commit) {
	for _, e := range c.Entries {
		switch c.Kind {
		case ledger.KindAccept:
			d.newest = max(d.newest, e.Key)
			d.insert(d.track(e))
		case ledger.KindDecide:
			stateOf(e.Queue).inHandover++
		case ledger.KindDone:
			stateOf(e.Queue).inHandover--
			d.inTransit.remove(e)
			d.byID.remove(letterOf(e))
		case ledger.KindSettle:
			d.byID.remove(letterOf(e))
			if q := e.Queue; stateOf(q).parent.execution != "" && ledger.TotalIn(q.Counters.All()) > wire.MaxNamedItems {
				d.discarded[q.Name] = append(d.discarded[q.Name], e.ID)
			}
		default:
		}
	}
	d.shards.NotifyIfEmptied(c)
	switch tag := c.Tag.(type) {
	case *shardhost.BatchTracker:
		tag.Committed()
	case onCommit:
		tag()
	}
}

// Tick reports the discarded dead letters and the emptied queues to their routers.
func (d *dlqShard) Tick(now time.Time) time.Time {
	for queue, ids := range d.discarded {
		d.shards.NotifyDiscarded(queue, ids)
	}
	clear(d.discarded)
	if now.Sub(d.hintedAt).Abs() >= hintInterval {
		d.hintedAt = now
		d.shards.RepeatEmptied(d.ledger)
	}
	return d.hintedAt.Add(hintInterval)
}

// Closed does nothing. Pending callers detect the shutdown through the ledger's Done channel.
func (d *dlqShard) Closed(error, []any) {}

// Classify implements ledger.Classifier. Causes are not stored, but derived from the stored errors.
func (*dlqShard) Classify(meta *message.Meta, function string) any {
	return triage.CauseOf(meta.Reason, meta.Error, function)
}

// track returns the dead letter of a new entry, which it adds to byID.
func (d *dlqShard) track(e *ledger.Entry) *deadLetter {
	cause, _ := e.OwnerState().(triage.CauseID) // set by Classify
	l := &deadLetter{entry: e, failedAt: e.Due, cause: cause}
	e.SetOwnerState(l)
	d.byID.add(l)
	return l
}

// letterOf returns the result of track for e.
func letterOf(e *ledger.Entry) *deadLetter {
	l, _ := e.OwnerState().(*deadLetter)
	return l
}

// insert adds a dead letter to the indexes of its scopes.
func (d *dlqShard) insert(l *deadLetter) {
	d.countRun(l.entry, 1)
	for _, idx := range d.indexesOf(l) {
		idx.add(l)
	}
}

// indexesOf returns the indexes that l belongs to, creating those of its parents if necessary.
func (d *dlqShard) indexesOf(l *deadLetter) []*scopeIndex {
	slot := stateOf(l.entry.Queue)
	parents := slot.parent.parents()
	indexes := append(make([]*scopeIndex, 0, 2+len(parents)), &d.all, &slot.index)
	for _, p := range parents {
		if d.parents[p] == nil {
			d.parents[p] = &scopeIndex{}
		}
		indexes = append(indexes, d.parents[p])
	}
	return indexes
}

// exists reports which of the given dead letters are in the ledger, including those whose redrive
// or discard is still pending.
func (d *dlqShard) exists(q wire.DLQExistsRequest) wire.DLQExistsReply {
	reply := wire.DLQExistsReply{Exists: make([]bool, len(q.DeadLetters))}
	for i, name := range q.DeadLetters {
		id, err := uuid.Parse(name.MessageID)
		if err != nil {
			continue
		}
		reply.Exists[i] = len(d.byID.Find(name.Queue, id)) > 0
	}
	return reply
}

// handleExists reports a dead letter as missing only after a commit has succeeded. The router then
// unblocks a FIFO group, and an instance that has not yet noticed a failover lacks the dead letters
// that the new owner has received. Fencing makes its commit fail.
func handleExists(ctx context.Context, shard *shardhost.Shard[*dlqShard], q wire.DLQExistsRequest) (wire.DLQExistsReply, error) {
	return shardhost.Await(ctx, shard, func(d *dlqShard, respond func(wire.DLQExistsReply)) {
		reply := d.exists(q)
		if !slices.Contains(reply.Exists, false) {
			respond(reply)
			return
		}
		// Deleting an unused key changes nothing, and cannot exceed the size limit.
		_ = d.ledger.PutMetadata("ownership-check", nil, onCommit(func() { respond(reply) }))
	})
}

// remove reverses insert. The dead letter stays in byID until it leaves the ledger.
func (d *dlqShard) remove(l *deadLetter) {
	l.entry.OwnerTag = tagRemoved
	d.countRun(l.entry, -1)
	for _, idx := range d.indexesOf(l) {
		idx.remove(l)
	}
	for _, p := range stateOf(l.entry.Queue).parent.parents() {
		if d.parents[p].total() == 0 {
			delete(d.parents, p)
		}
	}
}

// findIndex returns the index of the queues that s selects, or nil if there is none. s has at most one application; see
// Service.shardSources.
func (d *dlqShard) findIndex(s *wire.DLQSelector) *scopeIndex {
	if s.Queue != "" {
		if q := d.ledger.Queue(s.Queue); q != nil && s.Applications.HasQueue(s.Queue) {
			return &stateOf(q).index
		}
		return nil
	}
	if p := (parent{s.Topic, s.Execution, cmp.Or(s.Applications...)}); p != (parent{}) {
		return d.parents[p]
	}
	return &d.all
}
