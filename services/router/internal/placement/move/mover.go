// Package move transfers the backlogs of a shard's queues to the broker to which the queues are routed.
//
// A message is written to the target and is removed from its source after the confirmation. A move stores no
// list of messages: after a crash, it moves whatever is left. See docs/decisions/0033-moving-a-backlog.md.
package move

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/builtin"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/placement/brokerpool"
	"github.com/waybill-mq/waybill/services/router/internal/placement/migrate"
	"github.com/waybill-mq/waybill/services/router/internal/placement/spill"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/shardenv"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

const (
	// stepDuration is the time after which a step that has made progress starts no further batch.
	stepDuration = time.Second
	// sessionTTL is how long a source is still consumed after a step. Closing its consumer after every step would
	// requeue the prefetched messages each time.
	sessionTTL = int64(5 * time.Second)
)

// Ledger is the part of ledger.Ledger that this package uses.
type Ledger interface {
	CountWith(q *ledger.Queue, c ledger.Counter)
	Load(entries ...*ledger.Entry)
	Metadata(key string) []byte
	PutMetadata(key string, value []byte, tag any) error
}

// Shard receives the entries that could not be moved.
type Shard interface {
	// Returned puts an entry that was not moved back into its queue.
	Returned(e *broker.Entry)
}

// Handle is the part of shard.Handle that this package uses.
type Handle interface {
	shardenv.Caller
	shardenv.Lease
	// Done returns a channel that is closed when the shard has closed.
	Done() <-chan struct{}
	// StoreDeadLetter stores a dead letter in the dlq service. It returns false if the service already has it.
	StoreDeadLetter(ctx context.Context, m *driver.StoredMessage) (stored bool, err error)
}

// Mover serves a shard's part of the move tasks. Its methods that take a context wait for the shard's
// goroutine, and must not be called on it.
type Mover struct {
	Exports     stores.Exports
	Clock       *clock.Tick
	Ledger      Ledger
	Reader      *shardhost.Reader
	Stores      *stores.Set
	Queues      *queue.Table
	Backlog     *queue.Backlog
	Segments    *migrate.Segments
	Transferrer *spill.Transferrer
	Inspector   shardenv.Inspector
	Executions  shardenv.Executions
	Accounts    shardenv.Accounts
	Admission   queue.Admission
	Blocks      queue.Blocks
	Shard       Shard
	Handle      Handle

	locks    driverutil.KeyedMutex // by queue name
	sessions map[*queue.Queue]*session
}

// session is the state of a queue's move that outlasts a step.
type session struct {
	task    string
	keys    []ledger.Key // the ledger entries that remain to be moved, in order; nil until they are listed
	expires int64        // clock.Never during a step
	stalled error        // if not nil, steps return it without holding the queue until the session expires
}

// exec runs f on the shard's goroutine. It ignores the end of ctx, because f would then race with its caller.
func (mv *Mover) exec(ctx context.Context, f func() error) (err error) {
	execErr := mv.Handle.Exec(context.WithoutCancel(ctx), func() { err = f() })
	if execErr != nil {
		return execErr
	}
	return err
}

// commit is like exec, but also waits for the commit of the records that were staged so far. That cannot block
// a shutdown, because the router closes its shards before it waits for its request handlers.
func (mv *Mover) commit(ctx context.Context, f func() error) error {
	return mv.Handle.Commit(context.WithoutCancel(ctx), f)
}

// targetID returns the id of the broker with the given name, if that broker can be the target of a move.
func (mv *Mover) targetID(name string) (string, error) {
	if name == builtin.Name {
		return name, nil
	}
	all := mv.Stores.Placement.Brokers
	i := slices.IndexFunc(all, func(b wire.PlacedBroker) bool { return b.Name == name })
	if i < 0 {
		return "", protocol.Errorf(protocol.CodeNotFound, "unknown broker %.64q: run `waybill broker ls` to list the brokers", name)
	}
	if r := mv.Stores.Active(all[i].ID); r != nil && r.Caps.TopicsOnly {
		return "", protocol.Errorf(protocol.CodeUnsupported, "broker %s stores no messages, so a move would lose them: let the old broker drain, or choose a durable broker", name)
	}
	return all[i].ID, nil
}

// checkRoute returns CONFLICT unless the queue is routed to the broker with the given id.
func (mv *Mover) checkRoute(name, id, pattern string) error {
	p := mv.Stores.Placement
	if routed := p.Routing.BrokerForQueue(name); routed != id {
		return protocol.Errorf(protocol.CodeConflict, "queue %s is routed to broker %s, not to %s: narrow the pattern, or put {pattern: %q, broker: %[3]s} first in routes "+
			"with `waybill config apply` and start the move again", name, p.NameOf(routed), p.NameOf(id), pattern)
	}
	return nil
}

// checkReachable returns UNAVAILABLE if the queue is on a broker to which the router has not connected yet.
func (mv *Mover) checkReachable(name string) error {
	for _, b := range mv.Stores.Placement.Pending {
		if mv.Ledger.Metadata(broker.QueueMetadataKey(b.ID, name)) != nil {
			return protocol.Errorf(protocol.CodeUnavailable, "broker %s has messages of %s and is unavailable: %s", b.Name, name, protocol.AsError(b.Err).Message)
		}
	}
	return nil
}

// isListener reports whether a queue belongs to a non-durable subscriber, and so is never on a durable broker.
func isListener(name string) bool {
	n, err := scope.Ledger{}.Parse(name)
	return err == nil && n.Kind == scope.KindListener
}

// selectQueues returns the target's id and the sorted names of the queues that s has not finished.
func (mv *Mover) selectQueues(s *shardhost.MoveStep) (target string, names []string, err error) {
	matches, err := config.MatchQueues(s.Pattern)
	if err != nil {
		return "", nil, err
	}
	if target, err = mv.targetID(s.To); err != nil {
		return "", nil, err
	}
	all := mv.Inspector.ListQueues(wire.QueuesRequest{})
	for i := range all {
		name := all[i].Queue
		if name < s.Cursor.Queue || !matches(name) || isListener(name) || mv.Executions.IsPurged(name) {
			continue
		}
		if err := mv.checkRoute(name, target, s.Pattern); err != nil {
			return "", nil, err
		}
		names = append(names, name)
	}
	slices.Sort(names)
	return target, names, nil
}

// Count returns the number of the matching queues, and of their messages that are not on the target.
func (mv *Mover) Count(ctx context.Context, s shardhost.MoveStep) (shardhost.MoveResult, error) {
	var total int64
	var names []string
	var remote []brokerpool.Queue
	err := mv.exec(ctx, func() (err error) {
		var target string
		target, names, err = mv.selectQueues(&s)
		for _, name := range names {
			err = cmp.Or(err, mv.checkReachable(name))
			if q := mv.Queues.Lookup(name); q != nil && q.Stored != nil && target != builtin.Name {
				total += q.Stored.Live - q.InHandover()
			}
		}
		remote = mv.Stores.RemoteQueues(func(name string) bool { _, found := slices.BinarySearch(names, name); return found })
		remote = slices.DeleteFunc(remote, func(rq brokerpool.Queue) bool { return rq.ID == target || !mv.isSource(&rq) })
		return err
	})
	if err != nil {
		return shardhost.MoveResult{}, err
	}
	err = brokerpool.QueryDepths(ctx, remote, func(rq *brokerpool.Queue, d driver.Depth, err error) error {
		total += rq.Live + d.Ready + d.Delayed + d.Dead
		return err
	})
	return shardhost.MoveResult{Count: total, Queues: len(names)}, err
}

// isSource reports whether rq is on the current connection to a broker that stores messages.
func (mv *Mover) isSource(rq *brokerpool.Queue) bool {
	r := mv.Stores.Active(rq.ID)
	return r != nil && r.Broker == rq.Broker && !r.Caps.TopicsOnly
}

// step is the state of one call of Mover.Step.
type step struct {
	*Mover
	request    *shardhost.MoveStep
	target     string // id
	result     shardhost.MoveResult
	deadline   time.Time
	progressed bool // result has changed
}

// remaining returns the number of messages that the step may still move.
func (s *step) remaining() int {
	if s.progressed && time.Now().After(s.deadline) {
		return 0
	}
	return s.request.Limit - int(s.result.Count)
}

func (s *step) addMoved(n int64) {
	s.result.Count, s.progressed = s.result.Count+n, s.progressed || n > 0
}

// Step moves up to s.Limit messages. It returns an error only if it has made no progress, because a task keeps
// its cursor after an error. UNAVAILABLE describes what the move is waiting for.
func (mv *Mover) Step(ctx context.Context, request shardhost.MoveStep) (shardhost.MoveResult, error) {
	s := &step{Mover: mv, request: &request, result: shardhost.MoveResult{Next: request.Cursor}, deadline: time.Now().Add(stepDuration)}
	var names []string
	err := mv.exec(ctx, func() (err error) {
		s.target, names, err = mv.selectQueues(&request)
		return err
	})
	if err != nil {
		return s.result, err
	}
	for _, name := range names {
		if name != s.result.Next.Queue {
			s.result.Next = shardhost.MoveCursor{Queue: name}
		}
		finished, err := (&queueMove{step: s, name: name}).run(ctx)
		if err != nil && !s.progressed {
			return s.result, err
		}
		if err != nil || !finished {
			return s.result, nil //nolint:nilerr // the next step reports the error
		}
		s.result.Next, s.progressed = shardhost.MoveCursor{Queue: name + "\x00"}, true
	}
	s.result.Done = true
	return s.result, nil
}

// Tick ends the sessions of moves that were paused or canceled, or whose backoff has elapsed.
func (mv *Mover) Tick() {
	for q, s := range mv.sessions {
		if mv.Clock.Now >= s.expires {
			mv.endSession(q)
		}
	}
}

// NextDeadline returns when Tick must run next.
func (mv *Mover) NextDeadline() int64 {
	next := clock.Never
	for _, s := range mv.sessions {
		next = min(next, s.expires)
	}
	return next
}

func (mv *Mover) endSession(q *queue.Queue) {
	delete(mv.sessions, q)
	mv.releaseSources(q)
}

// releaseSources returns the queue's sources to normal consumption.
func (mv *Mover) releaseSources(q *queue.Queue) {
	for _, r := range mv.Stores.Remotes {
		if !r.IsMoving(q.Name) {
			continue
		}
		delete(r.Moving, q.Name)
		if q.IsFIFO() {
			continue
		}
		// Delayed messages that were received early must not occupy the prefetch window until they are due.
		for _, e := range mv.Backlog.ExtractPaused(mv.Backlog.PausedIn(q.Name), func(e *broker.Entry) bool { return mv.Stores.RemoteOf(e) == r }) {
			queue.MarkReady(e)
			r.Store.Requeue(e)
		}
	}
	mv.refresh(q)
}

// refresh applies a change of the queue's hold or sources.
func (mv *Mover) refresh(q *queue.Queue) {
	if mv.Queues.Owns(q) {
		mv.Queues.Demand.Update(q)
		mv.Queues.MarkDispatchable(q)
	}
}
