package control

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/internal/delivery"
	"github.com/waybill-mq/waybill/services/router/internal/shardenv"
)

// RunningStep reads one page of the running messages of a shard.
type RunningStep struct {
	Request wire.MessagesRequest `json:"request"` // its field After is ignored
	After   RunningCursor        `json:"after,omitzero"`
}

// RunningCursor is the position of a running message. The zero value precedes all messages.
type RunningCursor struct {
	StartedAt int64              `json:"started_at"` // Unix nanoseconds
	ID        protocol.MessageID `json:"id"`
	Queue     string             `json:"queue"`
}

func (c RunningCursor) compare(other RunningCursor) int {
	return cmp.Or(cmp.Compare(c.StartedAt, other.StartedAt), bytes.Compare(c.ID[:], other.ID[:]), cmp.Compare(c.Queue, other.Queue))
}

func cursorOf(d *delivery.Delivery) RunningCursor {
	return RunningCursor{d.StartedAt(), d.Entry.ID, d.Queue.Name}
}

// hasMore is the MessagesPage.Next of a shard that has further running messages.
const hasMore = "more"

// Running lists the messages that a shard has delivered and that have no outcome yet.
type Running struct {
	*Shard
	Tracker    *delivery.Tracker
	Executions shardenv.Executions
}

// List returns the matching running messages, longest running first. Its cost does not depend on the backlog.
func (rn *Running) List(ctx context.Context, step RunningStep) (wire.MessagesPage, error) {
	var page wire.MessagesPage
	if err := rn.Exec(ctx, func() { page = rn.list(&step.Request, step.After) }); err != nil {
		return wire.MessagesPage{}, err
	}
	if fit := shardhost.TrimToPage(page.Messages); len(fit) < len(page.Messages) {
		page.Messages, page.Next = fit, hasMore
	}
	return page, nil
}

func (rn *Running) list(r *wire.MessagesRequest, after RunningCursor) (page wire.MessagesPage) {
	var first []*delivery.Delivery
	load := workerLoads{}
	for _, d := range rn.Tracker.Deliveries() {
		if d.IsPlaceholder() || !shardhost.MatchesScope(d.Queue.Name, r.Queue, r.Topic, r.Execution) {
			continue
		}
		function := rn.Stores.FunctionOf(d.Entry)
		if r.Function != "" && r.Function != function {
			continue
		}
		if r.Load {
			load.add(loadOf(d, function))
		}
		if cursorOf(d).compare(after) > 0 {
			first = shardhost.InsertBounded(first, d, r.Limit+1, func(a, b *delivery.Delivery) int { return cursorOf(a).compare(cursorOf(b)) })
		}
	}
	if len(first) > r.Limit {
		first, page.Next = first[:r.Limit], hasMore
	}
	for _, d := range first {
		page.Messages = append(page.Messages, wire.ListedMessage{
			ReadyMessage: rn.describeBriefly(d.Entry), Queue: d.Queue.Name, State: wire.StateRunning,
			Worker: d.Consumer.Worker.Name, WorkerID: d.Consumer.Worker.ID, StartedAt: shardhost.TimeOf(d.StartedAt()),
			RunningMs: time.Duration(rn.Clock.Now - d.Started).Milliseconds(), Recovered: d.IsAdopted(), Overdue: delivery.IsOverdue(d.Entry),
		})
	}
	page.Load = load.sorted()
	if rn.isRecovering(r) {
		page.Incomplete = []string{fmt.Sprintf("shard %s has just started and waits for workers to report their running messages: try again", rn.Name)}
	}
	return page
}

// isRecovering reports whether workers may be running messages of the selected queues without the shard's knowledge.
func (rn *Running) isRecovering(r *wire.MessagesRequest) bool {
	names := rn.Queues.Names()
	if r.Queue != "" {
		names = slices.Values([]string{r.Queue})
	} else if r.Execution != "" {
		names = slices.Values(rn.Executions.QueuesOf(r.Execution))
	}
	for name := range names {
		if q := rn.Queues.Lookup(name); q != nil && q.IsRecovering() && shardhost.MatchesScope(q.Name, r.Queue, r.Topic, r.Execution) {
			return true
		}
	}
	return false
}

func loadOf(d *delivery.Delivery, function string) wire.WorkerLoad {
	if d.Queue.Jobs != nil {
		return wire.WorkerLoad{WorkerID: d.Consumer.Worker.ID, Function: function, Running: 1}
	}
	return wire.WorkerLoad{WorkerID: d.Consumer.Worker.ID, Subscription: d.Consumer.ID, Running: 1}
}

// workerLoads adds up the field Running. It is 0 in the keys.
type workerLoads map[wire.WorkerLoad]int

func (w workerLoads) add(l wire.WorkerLoad) {
	n := l.Running
	l.Running = 0
	w[l] += n
}

func (w workerLoads) sorted() (all []wire.WorkerLoad) {
	for l, n := range w {
		l.Running = n
		all = append(all, l)
	}
	slices.SortFunc(all, func(a, b wire.WorkerLoad) int {
		return cmp.Or(cmp.Compare(a.WorkerID, b.WorkerID), cmp.Compare(a.Subscription, b.Subscription), cmp.Compare(a.Function, b.Function))
	})
	return all
}
