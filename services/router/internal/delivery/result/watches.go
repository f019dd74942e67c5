package result

import (
	"slices"
	"sync/atomic"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// maxPassedOutput is the size of the largest output that a watcher receives, which a parked request may keep.
const maxPassedOutput = mesh.MaxParkedReply / 2

// watcher is a request that waits for one message. Its fields can be read on any goroutine.
type watcher struct {
	// changed is signaled whenever the message joins the shard or finishes.
	changed chan struct{}
	// success is set before that signal if the message has succeeded with a small output. It saves a read from the log.
	success atomic.Pointer[protocol.MessageStatus]
}

// watches holds the watchers of one shard. It must be used on the shard's goroutine.
type watches struct {
	byID map[protocol.MessageID][]*watcher
	// staged has the results that are not committed yet, oldest first, because a watcher can arrive until their commit.
	staged []stagedResult
}

type stagedResult struct {
	id protocol.MessageID
	// isPassed is true for a success with a small output. The following fields are otherwise zero.
	isPassed   bool
	output     []byte
	finishedAt int64
	meta       message.Meta
}

func (w *watches) add(id protocol.MessageID, x *watcher) {
	if !slices.Contains(w.byID[id], x) {
		w.byID[id] = append(w.byID[id], x)
	}
}

func (w *watches) remove(id protocol.MessageID, x *watcher) {
	if w.byID[id] = slices.DeleteFunc(w.byID[id], func(other *watcher) bool { return other == x }); len(w.byID[id]) == 0 {
		delete(w.byID, id)
	}
}

func (w *watches) has(id protocol.MessageID) bool { return len(w.byID[id]) > 0 }

func (w *watches) notify(id protocol.MessageID) {
	for _, x := range w.byID[id] {
		mesh.Notify(x.changed)
	}
}

// stage records the next result that the ledger will commit.
func (w *watches) stage(output *message.Message, meta *message.Meta) {
	r := stagedResult{id: output.ID}
	if ledger.Counter(meta.FinalState) == ledger.Acknowledged && len(output.Body) <= maxPassedOutput {
		r.isPassed, r.output, r.finishedAt, r.meta = true, output.Body, output.PublishedAt, *meta
	}
	w.staged = append(w.staged, r)
}

// commit notifies the watchers of a committed result. isKept is false if an earlier success takes precedence.
func (w *watches) commit(id protocol.MessageID, isKept bool) {
	defer w.notify(id)
	if len(w.staged) == 0 || w.staged[0].id != id {
		return
	}
	if r := &w.staged[0]; isKept && r.isPassed && w.has(id) {
		status := statusOf(&message.Message{Body: r.output, PublishedAt: r.finishedAt}, &r.meta)
		for _, x := range w.byID[id] {
			x.success.Store(&status)
		}
	}
	w.staged[0], w.staged = stagedResult{}, w.staged[1:]
}
