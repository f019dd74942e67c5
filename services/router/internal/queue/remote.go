package queue

import (
	"context"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

// Remote is the shard's component for remote brokers, as the packages that every broker needs see it. Those packages must
// not import package remote, which implements it. A shard without remote brokers has NoRemote instead.
//
// All methods must be called on the shard's goroutine, and none blocks.
type Remote interface { //nolint:interfacebloat // the whole boundary is in one place
	// Migration between brokers; see package migrate.

	// UpdateDemand applies a change of Queue.Demand to the remote brokers.
	UpdateDemand(q *Queue)
	// RefreshSegments is called after q's retry and ordering options are replaced, and before its messages are sorted
	// into FIFO groups.
	RefreshSegments(q *Queue)
	// IsMigrating reports whether q may have messages on more than one broker whose order matters.
	IsMigrating(q *Queue) bool
	// AwaitedBroker returns the ID of the broker that q must drain before it delivers later messages, or "".
	AwaitedBroker(q *Queue) string
	// MustPark reports whether e must wait because a previous broker of q still has earlier messages.
	MustPark(q *Queue, e *broker.Entry) bool
	// EndBypass is called before a group of q that a dead letter has blocked resumes.
	EndBypass(q *Queue)
	// PublishTag returns the broker.Publish.Segment of a new message of q.
	PublishTag(q *Queue) ledger.Key
	// OnPublishFinished records that a publish to q was stored or refused. stagedAt is the value that
	// stores.Set.LastKey had when the publish was passed to its store.
	OnPublishFinished(q *Queue, stagedAt ledger.Key)

	// Messages of executions that are committed before their broker gets them; see package outbox.

	// CheckOutbox returns UNAVAILABLE or the broker's refusal if q accepts no new message now.
	CheckOutbox(q *Queue) error
	// AddToOutbox stages m for the remote queue q. m must have passed ledger.Ledger.CheckAccept and must not be a
	// duplicate. key may be nil.
	AddToOutbox(q *Queue, m *broker.Message, size int, key *ledger.DedupKey, from OutboxPublisher) error
	// IsFlushingOutbox reports whether q has migrated to the builtin broker, where a new message could overtake those in
	// the outbox.
	IsFlushingOutbox(q *Queue) bool
	// OutboxLen returns the number of q's committed messages that its broker has not confirmed.
	OutboxLen(q *Queue) int64
	// OutboxErr returns the reason that committed messages of q cannot be written, or nil.
	OutboxErr(q *Queue) error
	// DiscardOutbox discards at most shardhost.StepSize of q's messages in the outbox, and returns their number.
	DiscardOutbox(q *Queue) int64

	// Entries of the ledger that join a FIFO queue on a remote broker; see package tail.

	// MarkIncoming is called for each message that the retry or DLQ service is transferring to the shard.
	MarkIncoming(meta *broker.Meta)
	// Enqueue adds a due entry to q, either directly or by way of the queue's broker.
	Enqueue(q *Queue, e *broker.Entry)
	// Blocks reports whether q must not deliver, because a message that is being read may have to precede its next one.
	Blocks(q *Queue) bool
	// OnGroupAdvanced is called when a FIFO group of q selects its next entry.
	OnGroupAdvanced(q *Queue, group uint64)
	// TakeRecovered is called just before the replayed entries of q become deliverable.
	TakeRecovered(q *Queue)
	// HeldCount returns the number of q's entries that wait for earlier messages that the shard has already received.
	HeldCount(q *Queue) int64

	// Messages that move from a remote broker to the ledger; see package spill.

	// HandOver moves e to the ledger, to be delayed or, if meta has a reason, dead-lettered. It returns false if e is in
	// the ledger, the shard no longer holds e, or the ledger cannot store the whole message.
	HandOver(e *broker.Entry, meta broker.Meta) bool
	// IsSpilling reports whether blocked messages of q were moved recently.
	IsSpilling(q *Queue) bool
	// SpillErr returns the reason that the blocked messages of q cannot be moved, or nil.
	SpillErr(q *Queue) error

	// The contents of the brokers; see the packages brokerpool and reconcile.

	// BrokersOf returns a snapshot of a queue for each remote broker that has it.
	BrokersOf(name string) []RemoteQueue
	// PendingBrokerOf returns the name of a broker that has the queue and is not connected yet, or "".
	PendingBrokerOf(name string) string
	// HasPendingBrokers reports whether any configured broker is not connected yet.
	HasPendingBrokers() bool
	// QueryDepth queries the broker of the remote queue q in the background, and calls done on the shard's goroutine.
	QueryDepth(q *Queue, done func(driver.Depth, error))
	// DeadLetterSearch returns a blocking function that searches the brokers for a dead letter of a queue. If checksReady
	// is not set, its result is never SearchMayBeReady.
	DeadLetterSearch(name string, id protocol.MessageID, checksReady bool) func(context.Context) SearchResult
	// ExpectedOnBrokers returns the number of messages that the counters place on remote brokers, including those in flight.
	ExpectedOnBrokers(name string) int64
	// Expect returns the expectation for a queue of which the shard holds no messages.
	Expect(name string) Expectation
	// IsChanging reports whether an operator's request is changing the queue's messages on a broker.
	IsChanging(name string) bool
	// DeleteQueue deletes a queue and its messages from all remote brokers.
	DeleteQueue(name string)
	// ReviewIdle schedules a check of whether an execution's queue can be trimmed; see package idle.
	ReviewIdle(name string)
}

// RemoteQueue is a snapshot of a queue on one remote broker. Its methods may be called on any goroutine.
type RemoteQueue interface {
	// Name returns the ID of the broker.
	Name() string
	// AdjustedDepth queries the queue's depth.
	AdjustedDepth(ctx context.Context) (driver.Depth, error)
	// Visit passes the queue's dead letters to v.Decide and applies its actions.
	Visit(ctx context.Context, v driver.Visit) (driver.VisitResult, error)
}

// SearchResult is the result of a search for a dead letter on the remote brokers.
type SearchResult int

// The results of a search.
const (
	SearchFailed     SearchResult = iota
	SearchFound                   // a broker has the dead letter
	SearchMayBeReady              // no broker has the dead letter, but the queue has messages that the shard has not received
	SearchAbsent
)

// OutboxOverhead is the number of bytes that a message in the outbox needs in a commit beyond those of an entry.
const OutboxOverhead = 10

// Expectation is what a queue's counters imply about its remote brokers.
type Expectation struct {
	// Messages is the number of messages on the brokers, including dead letters. Missing is the part of it
	// whose loss is confirmed.
	Messages, Missing int64
	// Unreliable, if set, explains why Messages may be too low.
	Unreliable string
}

// OutboxPublisher is the publish of a message that was added to the outbox by this owner of the shard.
type OutboxPublisher interface {
	// Accepted is called when the message is committed. It returns the value of stores.Set.LastKey before AddToOutbox.
	Accepted() (stagedAt ledger.Key)
	// MayWithdraw reports whether the message must be deleted if the broker refuses it, because its client will get that
	// error. key is the argument of AddToOutbox.
	MayWithdraw() (key *ledger.DedupKey, ok bool)
	// Finish is called once, with the result of the first write. After TIMEOUT, the outbox keeps writing the message.
	Finish(r broker.Receipt, err error)
}

// MarkRemoteState records that the order of q's messages can depend on a remote broker, even after q has migrated to
// the builtin broker. The mark lasts until q is deleted.
func (q *Queue) MarkRemoteState() { q.hasRemoteState = true }

// IsCreatedByWrite reports whether only a message creates q on a remote broker. That applies to the queue of an execution,
// unless a worker has subscribed to it in particular.
func (q *Queue) IsCreatedByWrite() bool {
	return !q.HasOwnConsumer() && RouteOf(q.Name) != ""
}

// RemoteFor returns the Remote for a publish to q, which may be nil. It is NoRemote unless q is on a remote broker or
// marked by MarkRemoteState, so that the brokers of other queues add no work to the publish.
func (tb *Table) RemoteFor(q *Queue) Remote {
	if q != nil && (q.hasRemoteState || q.IsRemote()) {
		return tb.Remote
	}
	return NoRemote
}

// NoRemote is the Remote of a shard or queue that uses only the builtin broker.
var NoRemote Remote = noRemote{}

var errNoRemote = protocol.Errorf(protocol.CodeInternal, "the queue has no remote broker")

type noRemote struct{}

func (noRemote) UpdateDemand(*Queue)                  {}
func (noRemote) RefreshSegments(*Queue)               {}
func (noRemote) IsMigrating(*Queue) bool              { return false }
func (noRemote) AwaitedBroker(*Queue) string          { return "" }
func (noRemote) MustPark(*Queue, *broker.Entry) bool  { return false }
func (noRemote) EndBypass(*Queue)                     {}
func (noRemote) PublishTag(*Queue) ledger.Key         { return 0 }
func (noRemote) OnPublishFinished(*Queue, ledger.Key) {}

func (noRemote) CheckOutbox(*Queue) error     { return errNoRemote }
func (noRemote) IsFlushingOutbox(*Queue) bool { return false }
func (noRemote) OutboxLen(*Queue) int64       { return 0 }
func (noRemote) OutboxErr(*Queue) error       { return nil }
func (noRemote) DiscardOutbox(*Queue) int64   { return 0 }

func (noRemote) AddToOutbox(*Queue, *broker.Message, int, *ledger.DedupKey, OutboxPublisher) error {
	return errNoRemote
}

func (noRemote) MarkIncoming(*broker.Meta)         {}
func (noRemote) Enqueue(q *Queue, e *broker.Entry) { q.Add(e) }
func (noRemote) Blocks(*Queue) bool                { return false }
func (noRemote) OnGroupAdvanced(*Queue, uint64)    {}
func (noRemote) TakeRecovered(*Queue)              {}
func (noRemote) HeldCount(*Queue) int64            { return 0 }

func (noRemote) HandOver(*broker.Entry, broker.Meta) bool { return false }
func (noRemote) IsSpilling(*Queue) bool                   { return false }
func (noRemote) SpillErr(*Queue) error                    { return nil }

func (noRemote) BrokersOf(string) []RemoteQueue { return nil }
func (noRemote) PendingBrokerOf(string) string  { return "" }
func (noRemote) HasPendingBrokers() bool        { return false }
func (noRemote) ExpectedOnBrokers(string) int64 { return 0 }
func (noRemote) Expect(string) Expectation      { return Expectation{} }
func (noRemote) IsChanging(string) bool         { return false }
func (noRemote) DeleteQueue(string)             {}
func (noRemote) ReviewIdle(string)              {}

func (noRemote) QueryDepth(_ *Queue, done func(driver.Depth, error)) {
	done(driver.Depth{}, errNoRemote)
}

func (noRemote) DeadLetterSearch(string, protocol.MessageID, bool) func(context.Context) SearchResult {
	return func(context.Context) SearchResult { return SearchAbsent }
}
