package execution

import (
	"context"
	"log/slog"
	"time"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/history"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/execution/endjob"
	"github.com/waybill-mq/waybill/services/router/internal/execution/item"
	"github.com/waybill-mq/waybill/services/router/internal/execution/join"
	"github.com/waybill-mq/waybill/services/router/internal/execution/room"
	"github.com/waybill-mq/waybill/services/router/internal/execution/signal"
	"github.com/waybill-mq/waybill/services/router/internal/ingress/publish"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/shardenv"
	"github.com/waybill-mq/waybill/services/router/internal/staging"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

// Env holds the components and settings of a shard that its executions use.
type Env struct {
	Clock    *clock.Tick
	Log      *slog.Logger
	Ledger   *ledger.Ledger
	Stores   *stores.Set
	Queues   *queue.Table
	Joins    *join.Table
	Items    *item.Table
	Signals  *signal.Table
	EndJobs  *endjob.Table
	Room     *room.Scheduler
	History  *history.Archive
	Shard    Shard
	Lease    shardenv.Lease
	Services Services
	Stager   *staging.Stager
	Reader   *shardhost.Reader
	Parser   publish.Parser
	Quota    shardenv.Quota
	Users    shardenv.Users
	// ProgressOf returns protocol.ExecutionStatus.Progress.
	ProgressOf func(execution string) []protocol.StageProgress
	// SummaryBytes limits the memory of the summaries in the ledger, beyond which their skipped dead letters are deleted.
	SummaryBytes int64
}

func (e *Env) nowMs() int64 { return e.Clock.Wall / int64(time.Millisecond) }

// exec is the shard's shardhost.Executor.
func (e *Env) exec(ctx context.Context, f func()) error {
	return e.Shard.Call(ctx, func(done func()) {
		f()
		done()
	})
}

// Shard is the part of a router shard that a Table controls.
type Shard interface {
	QueueControl
	// Call runs f on the shard's goroutine and waits until done is called.
	Call(ctx context.Context, f func(done func())) error
	// WatchHandlers makes the on_end jobs of an execution wait for the handlers that it is running now.
	WatchHandlers(execution string)
	// Cancel discards a message of a cancelled execution, if it can be discarded now.
	Cancel(e *broker.Entry, actor string)
	// CancelAbsent stages the result "cancelled" for a batch of the messages that the retry service has discarded with
	// their execution. It reports whether there were any.
	CancelAbsent(execution string) bool
}

// QueueControl is the part of a Shard that concerns the queues of an execution, and not their messages.
type QueueControl interface {
	// DeleteQueue deletes the shard's state for a queue. It returns false if the queue is still in use.
	DeleteQueue(name string) bool
	// DeleteIfUnused deletes a queue that has neither messages, consumers nor options.
	DeleteIfUnused(name string)
	// Unload frees the memory of an empty queue until its next message.
	Unload(name string)
	// SetEnded stops or restarts the use of a queue's remote brokers.
	SetEnded(q *queue.Queue, ended bool)
	// IsPaused reports whether an execution is paused, and ForgetPause ends that pause.
	IsPaused(execution string) bool
	ForgetPause(execution string)
	// HasUnstoredAcks reports whether acknowledgments of q wait for any reason.
	HasUnstoredAcks(q *queue.Queue) bool
	// Obstacle returns a predicate that explains why the ready messages of q are not handled, or "".
	Obstacle(q *queue.Queue) string
}
