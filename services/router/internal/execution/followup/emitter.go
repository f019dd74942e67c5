// Package followup stores the messages that a handler emits, together with its acknowledgment.
//
// One ledger commit holds the follow-ups and the end of the handler's message. Package outbox then writes those that are
// for remote brokers. An acknowledgment without follow-ups takes the same path if its result is needed by a join, or must
// be committed before a remote broker settles the message.
package followup

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/delivery"
	"github.com/waybill-mq/waybill/services/router/internal/execution"
	"github.com/waybill-mq/waybill/services/router/internal/execution/backpressure"
	"github.com/waybill-mq/waybill/services/router/internal/execution/join"
	"github.com/waybill-mq/waybill/services/router/internal/execution/room"
	"github.com/waybill-mq/waybill/services/router/internal/execution/signal"
	"github.com/waybill-mq/waybill/services/router/internal/ingress/publish"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/staging"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

const (
	// refusalDelay is the pause before follow-ups are offered again to a full quota or a failing broker.
	refusalDelay = 100 * time.Millisecond
	// quotaPatience is how long a full quota refuses follow-ups before earlier stages ignore their backlog. Only those may be
	// able to free the quota.
	quotaPatience = time.Second
	// invalidDelay is the pause after a refusal that only an operator can resolve. Each such write can close a channel
	// that other publishes share.
	invalidDelay = 10 * time.Second
	// busyDelay is the pause while the ledger has more than maxBacklog uncommitted bytes, or commits a migration.
	busyDelay  = 5 * time.Millisecond
	maxBacklog = 16 << 20
	// maxLineLength is the number of unfinished acknowledgments at which a queue stops dispatching.
	maxLineLength = 1024
	// maxWaitingBytes limits the memory of a shard's waiting follow-ups. Further ones are dropped, and their
	// message is delivered again once there is room for them.
	maxWaitingBytes = 16 << 20
	// messageOverhead approximates the memory of a follow-up, excluding its headers and body.
	messageOverhead = 512
)

var errBusy = errors.New("the ledger is busy")

// Emitter stores the follow-ups of one shard.
type Emitter struct {
	Clock      *clock.Tick
	Ledger     *ledger.Ledger
	Queues     *queue.Table
	Stager     *staging.Stager
	Executions *execution.Table
	Joins      *join.Table
	Pressure   *backpressure.Controller
	Parser     publish.Parser

	lines    map[*queue.Queue]*line
	waiting  waitingMemory
	nextTick int64
	spare    *batch // an empty batch for reuse, or nil
}

// line holds the unfinished acknowledgments of one queue, oldest first.
type line struct {
	batches []*batch
	user    string // of the newest one
	err     error  // why one of them cannot continue before retryAt, or nil
	retryAt int64

	outOfQuotaSince int64 // since when a quota has refused them, or 0
}

// batch is an acknowledgment with its follow-ups.
type batch struct {
	delivery.Ack
	staging.FollowUps
	messages        []*staging.Publication
	joinResult      *join.Result // nil unless a result is needed and not empty
	stateValue      []byte       // nil unless the handler has set one
	change          room.Change
	memory          int64 // its part of Emitter.waiting
	isStaged        bool  // the ledger has the follow-ups, and the settlement on a remote broker remains
	isCommitted     bool  // that settlement can begin
	isDropped       bool  // see maxWaitingBytes
	addsCorrelation bool  // a follow-up has got the correlation id of the execution
}

// Emit stores the follow-ups in frame and then settles a's message. It rejects that message instead, and stores
// nothing, if a follow-up or a needed result is invalid.
func (em *Emitter) Emit(a delivery.Ack, frame []byte) {
	b, err := em.newBatch(a, frame)
	if err != nil {
		em.reject(b, err)
		return
	}
	if b.joinResult, err = em.Joins.NewResult(a.Entry, a.Queue.Membership(a.Entry), b.User, a.Result, a.ResultSize); err != nil {
		b.RefuseResult(err)
		return
	}
	if b.joinResult != nil {
		b.ResultBytes = int64(len(a.Result))
	}
	b.change = em.changeOf(b)
	if !a.Queue.KeepsResults() {
		b.Result, b.ResultSize = nil, max(b.ResultSize, len(b.Result))
	}
	l := em.lines[a.Queue]
	if l == nil || l.err == nil {
		var isDone bool
		if isDone, err = em.advance(b); isDone {
			em.recycle(b)
			return
		}
	}
	if l == nil {
		if l = new(line); em.lines == nil {
			em.lines = make(map[*queue.Queue]*line)
		}
		em.lines[a.Queue] = l
	}
	if b.isDropped = b.addsEntries() && !b.isStaged && em.waiting.isFull(b.User); b.isDropped {
		b.messages, b.Result, b.joinResult = nil, nil, nil
		for name := range b.Targets { // empty stand-ins show when the brokers accept messages again
			b.messages = append(b.messages, &staging.Publication{Route: &publish.Route{Queue: name}})
		}
	} else {
		b.memory = b.Bytes + b.Count*messageOverhead + int64(len(b.Result)) + b.ResultBytes
	}
	l.batches, l.user = append(l.batches, b), b.User
	em.waiting.add(b.User, b.memory)
	if err != nil {
		em.block(l, err)
	}
}

// recycle keeps b, which has finished without waiting, for the next acknowledgment. It drops a large batch, whose map
// would slow down every later one.
func (em *Emitter) recycle(b *batch) {
	const maxFollowUps = 8
	if b.Count > maxFollowUps {
		return
	}
	clear(b.Targets)
	clear(b.messages)
	*b = batch{Targets: b.Targets, messages: b.messages[:0]}
	em.spare = b
}

func (em *Emitter) newBatch(a delivery.Ack, frame []byte) (*batch, error) {
	b := em.spare
	if em.spare = nil; b == nil {
		b = &batch{Targets: map[string]int64{}}
	}
	b.Ack, b.Parent = a, a.Entry
	publisher, owner := em.assignUser(b)
	if len(frame) == 0 {
		return b, nil
	}
	requests, err := em.Parser.ParseFollowUps(scope.ExecutionOf(a.Queue.Name), frame)
	record := em.Executions.ActiveRecord(scope.ExecutionOf(a.Queue.Name))
	for i := range requests {
		if value := requests[i].StateValue; value != nil {
			b.stateValue, err = value, cmp.Or(err, em.Ledger.Require(requests[i].Needs))
			continue
		}
		p := &staging.Publication{Request: requests[i]}
		b.addsCorrelation = b.addsCorrelation || record.Correlation != "" && p.Message.Header(protocol.HeaderCorrelation) == ""
		err = cmp.Or(err, execution.PassOn(record, &p.Request))
		p.Message.Publisher, p.Message.Owner = publisher, owner
		em.Joins.SetParent(&p.Message, a.Entry)
		if err == nil {
			err = a.CheckFollowUp(p.Route.Queue)
		}
		if err == nil && !isHeld(p) {
			err = em.Stager.ApplyPayloadFields(p)
		}
		if em.Stager.SuppressFollowUp(p) {
			continue
		}
		b.HasOnceKeys = b.HasOnceKeys || p.OnceKey != ""
		b.messages, b.Count, b.Bytes = append(b.messages, p), b.Count+1, b.Bytes+p.Size
		b.Targets[p.Route.Queue]++
		b.IsScheduled = b.IsScheduled || p.Due > 0
	}
	return b, err
}

// isHeld reports whether p is the message of a new join.
func isHeld(p *staging.Publication) bool { return p.Message.Membership.Consumes != 0 }

// addsEntries reports whether b stores anything that the quotas limit.
func (b *batch) addsEntries() bool { return b.Count > 0 || b.ResultBytes > 0 }

func (em *Emitter) reject(b *batch, err error) {
	b.Reject("the handler's follow-ups were refused: " + protocol.AsError(err).Error())
	for name := range b.Targets {
		em.Stager.DeleteIfUnused(name)
	}
}

func (em *Emitter) block(l *line, err error) {
	l.err, l.retryAt = err, em.Clock.Now+int64(refusalDelay)
	switch {
	case errors.Is(err, errBusy):
		l.retryAt = em.Clock.Now + int64(busyDelay)
	case isInvalid(err):
		l.retryAt = em.Clock.Now + int64(invalidDelay)
	case protocol.CodeOf(err) == protocol.CodeQuotaExceeded:
		if l.outOfQuotaSince = cmp.Or(l.outOfQuotaSince, em.Clock.Now); em.Clock.Now >= l.outOfQuotaSince+int64(quotaPatience) {
			em.Pressure.Ignore(l.batches[0].Queue, 2*refusalDelay)
		}
	}
	em.nextTick = min(em.nextTick, l.retryAt)
}

// advance takes b's next step. It returns an error if that must be repeated later.
func (em *Emitter) advance(b *batch) (isDone bool, err error) {
	if b.isStaged && !b.isCommitted {
		return false, nil
	}
	if !b.IsValid() || em.Executions.DiscardsMessages(b.Queue.Name) || em.Queues.Stores.Of(b.Entry).IsSuperseded(b.Entry) {
		b.Discard()
		return true, nil
	}
	if b.isCommitted {
		b.Settle()
		return true, nil
	}
	if isDone, err = em.store(b); isInvalid(err) {
		em.reject(b, err)
		return true, nil
	}
	return isDone, err
}

// isInvalid reports whether err refuses a follow-up for as long as the configuration stays the same.
func isInvalid(err error) bool {
	switch protocol.CodeOf(err) {
	case protocol.CodePayloadTooLarge, protocol.CodeUnsupported, protocol.CodeInvalidName, protocol.CodeInvalidArgs, protocol.CodeReservedHeader, protocol.CodeExecutionClosed:
		return true
	case protocol.CodeLimitExceeded: // such as a broker's limit on headers
		return !errors.Is(err, ledger.ErrDedupFull)
	default:
		return false
	}
}

// store stages b's follow-ups in the ledger, unless it must refuse them.
func (em *Emitter) store(b *batch) (isDone bool, err error) {
	if b.addsEntries() {
		if err := em.Executions.Routes.CheckFollowUps(b.Queue.Name, b.Targets); err != nil {
			em.reject(b, err)
			return true, nil
		}
		if err := em.admit(b); err != nil {
			// Without these edges, the stages of a cycle that has not run yet would wait for each other to drain.
			em.Executions.Link(b.Queue.Name, slices.Sorted(maps.Keys(b.Targets))...)
			return false, err
		}
	}
	if em.Ledger.Backlog() > maxBacklog || em.Stager.MustWait(&b.FollowUps) {
		return false, errBusy
	}
	size, err := em.check(b)
	if err != nil {
		return false, err
	}
	if b.isDropped {
		b.Requeue()
		return true, nil
	}
	em.Executions.Room.Stored(b.Queue, b.change)
	if b.Count > 0 {
		em.link(b)
	}
	if b.Count == 0 && em.Queues.Stores.Of(b.Entry).SettlesWithCommit(b.Entry) { // nothing waits for this commit, unless it also releases a join
		em.Ledger.Lazily(func() { em.storeInLedger(b, size) })
		return true, nil
	}
	return em.storeInLedger(b, size), nil
}

// link records the edges from b's queue to the queues of its follow-ups.
func (em *Emitter) link(b *batch) {
	em.addMembers(b)
	targets := make([]string, 0, len(b.Targets))
	for name := range b.Targets { // slices.Sorted would allocate an iterator for each acknowledgment
		targets = append(targets, name)
	}
	slices.Sort(targets)
	em.Executions.Link(b.Queue.Name, targets...)
	for _, name := range targets {
		n := b.Targets[name]
		em.Pressure.Sent(b.Queue, name, n, b.Bytes*n/b.Count)
	}
}

// addMembers records the queues of the members of the joins that b creates. A join's message precedes its members.
func (em *Emitter) addMembers(b *batch) {
	if !slices.ContainsFunc(b.messages, isHeld) {
		return
	}
	queues := make(map[uint64]string) // by join
	for _, p := range b.messages {
		if joinQueue, ok := queues[p.Message.Membership.Join]; ok {
			em.Executions.AddMember(joinQueue, p.Route.Queue)
		}
		if isHeld(p) {
			queues[p.Message.Membership.Consumes] = p.Route.Queue
		}
	}
}

// check returns the size of b's follow-ups and result in the ledger.
func (em *Emitter) check(b *batch) (int, error) {
	size := b.joinResult.Size()
	if b.stateValue != nil {
		size += ledger.MaxMetadataSize
	}
	for _, p := range b.messages {
		n, err := em.checkFollowUp(p)
		if err != nil {
			return 0, err
		}
		size += n
	}
	if limit := em.Ledger.MaxAtomicSize(); size > limit {
		if b.omitParents() || em.omitCorrelation(b) {
			return em.check(b)
		}
		return 0, protocol.Errorf(protocol.CodePayloadTooLarge, "%d follow-ups and the result have %d bytes, and exceed the limit of %d bytes: emit a part, and a message that continues with the rest", b.Count, size, limit)
	}
	return size, nil
}

func (em *Emitter) checkFollowUp(p *staging.Publication) (size int, err error) {
	if isHeld(p) {
		size, err = em.Joins.CheckHold(p.Route.Queue, &p.Message)
		return size + signal.WaitSize(&p.Request), cmp.Or(err, em.Executions.Signals.CheckWait(p.Wait))
	}
	return em.Stager.CheckFollowUp(p)
}

// omitParents removes the name of the parent from b's follow-ups, and reports whether they had it. The name only helps
// with debugging, and frame.MaxFollowUpsSize reserves no room for it.
func (b *batch) omitParents() (hadParents bool) {
	for _, p := range b.messages {
		hadParents = hadParents || p.Message.ParentRoute != ""
		p.Message.ParentID, p.Message.ParentRoute = protocol.MessageID{}, ""
	}
	return hadParents
}

// omitCorrelation is like omitParents for the correlation id of the execution.
func (em *Emitter) omitCorrelation(b *batch) (hadID bool) {
	hadID, b.addsCorrelation = b.addsCorrelation, false
	id := em.Executions.ActiveRecord(scope.ExecutionOf(b.Queue.Name)).Correlation
	for _, p := range b.messages {
		if hadID && p.Message.Header(protocol.HeaderCorrelation) == id {
			delete(p.Message.Headers, protocol.HeaderCorrelation)
		}
	}
	return hadID
}

func (em *Emitter) committed(b *batch) { b.isCommitted, em.nextTick = true, 0 }

// storeInLedger stages b's follow-ups, and reports whether it has settled b's message with them.
func (em *Emitter) storeInLedger(b *batch, size int) (isDone bool) {
	isDone = em.Queues.Stores.Of(b.Entry).SettlesWithCommit(b.Entry)
	if size+len(b.Result) > em.Ledger.MaxAtomicSize() {
		b.StoreResult() // in an earlier commit, as for a message of a remote broker
		b.Result = nil
	}
	em.Ledger.Atomically(size+len(b.Result), func() {
		b.StoreResult()
		if isDone {
			b.Settle() // first, which frees the message's unique key for a follow-up
		}
		if b.stateValue != nil {
			em.Executions.SetStateValue(b.Queue.Name, b.stateValue)
		}
		err := em.Joins.StoreResult(b.joinResult)
		for _, p := range b.messages {
			if isHeld(p) {
				em.Executions.Routes.Reserve(p.Route.Queue)
				err = cmp.Or(err, em.Joins.Hold(p.Route.Queue, &p.Message), em.Executions.Signals.Await(&p.Request))
			} else {
				err = cmp.Or(err, em.Stager.StoreFollowUp(p))
			}
		}
		if err != nil { // check rules this out
			em.Queues.EntryLogger(b.Entry).Error("failed to store a follow-up or a result", "error", err)
			em.Executions.Abandon(b.Queue.Name)
		}
		if !isDone {
			b.isStaged = true
			_ = stores.AfterCommit(em.Ledger, func() { em.committed(b) }) // it writes no value that could be too large
		}
	})
	return isDone
}

// Tick continues the acknowledgments whose commit has finished or whose pause has ended.
func (em *Emitter) Tick() {
	if em.Clock.Now < em.NextDeadline() {
		return
	}
	em.nextTick = clock.Never
	for q, l := range em.lines {
		if l.err != nil && em.Clock.Now < l.retryAt {
			em.nextTick = min(em.nextTick, l.retryAt)
			continue
		}
		l.err = nil
		var kept []*batch // a step can call Entries, so the line must stay intact
		for _, b := range l.batches {
			if l.err != nil || !em.resume(l, b) {
				kept = append(kept, b)
			}
		}
		l.batches = kept
		if len(l.batches) == 0 {
			delete(em.lines, q)
		}
		em.Queues.MarkDispatchable(q)
	}
}

func (em *Emitter) resume(l *line, b *batch) (isDone bool) {
	isDone, err := em.advance(b)
	if isDone {
		em.waiting.add(b.User, -b.memory)
		l.outOfQuotaSince = 0
	} else if err != nil {
		em.block(l, err)
	}
	return isDone
}

// NextDeadline returns when Tick must run next.
func (em *Emitter) NextDeadline() int64 {
	if len(em.lines) == 0 {
		return clock.Never
	}
	return em.nextTick
}

// IsBusy reports whether q must deliver nothing until earlier follow-ups are stored.
func (em *Emitter) IsBusy(q *queue.Queue) bool {
	l := em.lines[q]
	return l != nil && (l.err != nil || len(l.batches) >= maxLineLength || em.waiting.isFull(l.user))
}

// HasWaiting reports whether q has unfinished acknowledgments.
func (em *Emitter) HasWaiting(q *queue.Queue) bool { return em.lines[q] != nil }

// Refusal returns the reason that follow-ups from q's handlers are refused for now, or nil.
func (em *Emitter) Refusal(q *queue.Queue) error {
	if l := em.lines[q]; l != nil && l.err != nil && !errors.Is(l.err, errBusy) {
		return l.err
	}
	return nil
}

// Err is like Refusal, but also returns the reason that q's broker refuses the follow-ups for q.
func (em *Emitter) Err(q *queue.Queue) error {
	return cmp.Or(em.Refusal(q), em.Queues.Remote.OutboxErr(q))
}

// Entries returns q's messages whose follow-ups are not stored yet.
func (em *Emitter) Entries(q *queue.Queue) (all []*broker.Entry) {
	if l := em.lines[q]; l != nil {
		for _, b := range l.batches {
			if b.IsValid() {
				all = append(all, b.Entry)
			}
		}
	}
	return all
}
