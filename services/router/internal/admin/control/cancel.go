package control

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/internal/delivery"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/remote/brokerpool"
	"github.com/waybill-mq/waybill/services/router/internal/remote/outbox"
	"github.com/waybill-mq/waybill/services/router/internal/shardenv"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

// CancelStep cancels the copies of a message in one shard.
type CancelStep struct {
	ID    protocol.MessageID `json:"id"`
	Queue string             `json:"queue,omitempty"` // empty selects all queues
	Topic string             `json:"topic,omitempty"` // selects the queues of a topic's subscribers
	Actor string             `json:"actor"`
	// Brokers requests CancelResult.Unchecked, which needs a query of each remote queue.
	Brokers bool `json:"brokers,omitempty"`
}

func (s *CancelStep) selects(name string) bool {
	return shardhost.MatchesScope(name, s.Queue, s.Topic, "")
}

// CancelResult is the reply to a CancelStep.
type CancelResult struct {
	// Ready, Delayed and Running count the canceled copies.
	Ready   int64 `json:"ready"`
	Delayed int64 `json:"delayed"`
	Running int64 `json:"running"`
	// Queue is the queue of one of the canceled copies.
	Queue string `json:"queue,omitempty"`
	// Moving is set if a copy is changing its state or place, and the step must be repeated.
	Moving bool `json:"moving,omitempty"`
	// Joining is set if a canceled copy was waiting to be written to a remote broker. An earlier, unconfirmed write
	// may have left another copy there.
	Joining   bool        `json:"joining,omitempty"`
	Unchecked []Unchecked `json:"unchecked,omitempty"`
	// Version differs from that of the shard's previous reply if the message may have passed through the shard meanwhile.
	Version uint64 `json:"version,omitempty"`
}

// Unchecked is a queue inside a remote broker that may hold the message.
type Unchecked struct {
	Queue  string `json:"queue,omitempty"` // empty if the whole broker is unavailable
	Reason string `json:"reason"`
}

func (r *CancelResult) count() int64 { return r.Ready + r.Delayed + r.Running }

func (r *CancelResult) add(o *CancelResult) {
	r.Ready, r.Delayed, r.Running = r.Ready+o.Ready, r.Delayed+o.Delayed, r.Running+o.Running
	r.Queue, r.Moving, r.Unchecked = cmp.Or(r.Queue, o.Queue), r.Moving || o.Moving, append(r.Unchecked, o.Unchecked...)
	r.Joining = r.Joining || o.Joining
}

// CancelLedger is the part of ledger.Ledger that a Canceler uses.
type CancelLedger interface {
	stores.Metadata
	Metadata(key string) []byte
	PrepareFind(queue string) (isReady bool)
	SetCanceledBy(e *ledger.Entry, actor string)
}

// A message on a remote broker leaves no record in the ledger, so its history is stored as a metadata
// entry when it is canceled. The key is historyKeyPrefix, the message ID, a newline and the queue name.
const (
	historyKeyPrefix = "cancelled/"
	maxHistories     = 256 // per shard; older ones are deleted
)

// maxVersions limits the messages whose CancelResult.Version a shard remembers. Forgetting one only repeats its search.
const maxVersions = 4096

// Canceler deletes single messages of a shard, and notifies the workers that are handling them.
type Canceler struct {
	*Shard
	Log     *slog.Logger
	Outbox  *outbox.Outbox
	Ledger  CancelLedger
	Tracker *delivery.Tracker
	Conn    shardenv.Conn

	versions    map[protocol.MessageID]uint64
	historyKeys []string // of the stored histories, oldest first
}

// OnArrived must be called when a message joins the shard.
func (c *Canceler) OnArrived(id protocol.MessageID) { delete(c.versions, id) }

// version returns a random number that changes whenever the message joins the shard.
func (c *Canceler) version(id protocol.MessageID) uint64 {
	if c.versions[id] == 0 {
		if c.versions == nil || len(c.versions) == maxVersions {
			c.versions = make(map[protocol.MessageID]uint64)
		}
		c.versions[id] = rand.Uint64() //nolint:gosec // not a secret
	}
	return c.versions[id]
}

// Cancel cancels the shard's copies of a message and returns once that is committed.
func (c *Canceler) Cancel(ctx context.Context, step CancelStep) (CancelResult, error) {
	var result CancelResult
	if step.Brokers {
		if err := c.addUnchecked(ctx, &step, &result); err != nil {
			return CancelResult{}, err
		}
	}
	entries, err := c.find(ctx, &step, &result)
	if err != nil {
		return CancelResult{}, err
	}
	if len(entries) == 0 {
		err = c.cancelInOutbox(ctx, &step, &result)
		return result, err
	}
	signals := make(map[clientwire.CancelSignal]string)
	err = c.Commit(ctx, func() error {
		for _, e := range entries {
			c.cancelEntry(e, step.Actor, &result, signals)
		}
		return nil
	})
	if err != nil {
		return CancelResult{}, err
	}
	// Only now is it certain that the next owner of the shard does not wait for these deliveries.
	for signal, worker := range signals {
		if err := shardenv.PublishJSON(c.Conn, clientwire.WorkerSubject(worker, clientwire.VerbCancel), "", signal); err != nil {
			c.Log.Warn("failed to notify worker of a cancelled message", "worker", worker, "message_id", signal.MessageID, "error", err)
		}
	}
	return result, nil
}

// cancelInOutbox cancels the message if it is committed and still waits for its remote broker.
func (c *Canceler) cancelInOutbox(ctx context.Context, step *CancelStep, result *CancelResult) error {
	var found CancelResult
	if err := c.Exec(ctx, func() { found.Queue, found.Moving = c.Outbox.Cancel(step.ID, step.selects) }); err != nil {
		return err
	}
	if result.Moving = result.Moving || found.Moving; found.Queue == "" {
		return nil
	}
	result.Ready, result.Queue = result.Ready+1, found.Queue
	return c.Commit(ctx, func() error { return nil })
}

// find returns the shard's entries of a message, and sets result.Version.
func (c *Canceler) find(ctx context.Context, step *CancelStep, result *CancelResult) ([]*broker.Entry, error) {
	if step.Queue == "" {
		return c.findInAnyQueue(ctx, step.ID, result)
	}
	var found []*broker.Entry
	for isReady := false; !isReady; {
		err := c.Exec(ctx, func() {
			if isReady = c.Ledger.PrepareFind(step.Queue); isReady {
				found, result.Version = c.Stores.Find(step.Queue, step.ID), c.version(step.ID)
			}
		})
		if err != nil {
			return nil, err
		}
	}
	return found, nil
}

// findInAnyQueue scans all entries in steps. It sets result.Moving if the message has joined the shard meanwhile.
func (c *Canceler) findInAnyQueue(ctx context.Context, id protocol.MessageID, result *CancelResult) (found []*broker.Entry, _ error) {
	all := func(yield func(*broker.Entry) bool) {
		result.Version = c.version(id)
		for e := range c.Stores.Scan() {
			if !yield(e) {
				return
			}
		}
		result.Moving = result.Moving || c.version(id) != result.Version
	}
	err := shardhost.Scan(ctx, c.Exec, all, func(e *broker.Entry) bool {
		if e.ID == id {
			found = append(found, e)
		}
		return true
	})
	return found, err
}

// cancelEntry discards e and counts it in result. If e is running, it adds the signal for its worker to
// signals, with the worker's ID.
func (c *Canceler) cancelEntry(e *broker.Entry, actor string, result *CancelResult, signals map[clientwire.CancelSignal]string) {
	if c.Stores.Entry(e.Key) != e {
		result.Moving = true
		return
	}
	q, state, store := c.Queues.Of(e), queue.StateOf(e), c.Stores.Of(e)
	if state == queue.StateRecovering && c.mayBeRunning(q) {
		result.Moving = true // it is not known yet whether a worker is running the message
		return
	}
	if state == queue.StateReady && !c.isReady(e) {
		result.Moving = true // its store is delaying or dead-lettering it
		return
	}
	stored := driver.StoredMessage{Message: store.Message(e), Meta: store.Meta(e)}
	worker, token, canceled := c.Tracker.Cancel(e)
	switch {
	case !canceled:
		result.Moving = true
		return
	case worker != nil:
		result.Running++
		signals[clientwire.CancelSignal{Shard: c.Name, Token: token, MessageID: e.ID.String(), Actor: actor}] = worker.ID
	case state == queue.StatePaused:
		result.Delayed++
	default:
		result.Ready++
	}
	result.Queue, result.Joining = q.Name, result.Joining || state == queue.StateJoining
	if store.KeepsHistory() {
		c.Ledger.SetCanceledBy(e, actor)
	} else {
		c.storeHistory(q.Name, &stored, actor)
	}
}

// addUnchecked adds to result.Unchecked the queues that have messages inside a remote broker, and the brokers that
// cannot be queried.
func (c *Canceler) addUnchecked(ctx context.Context, step *CancelStep, result *CancelResult) error {
	var queues []brokerpool.Queue
	down := make(map[string]string) // errors by broker ID
	err := c.Exec(ctx, func() {
		if step.Queue != "" {
			queues = c.storingQueues(c.Stores.RemoteQueuesNamed(step.Queue))
		} else {
			queues = c.storingQueues(c.Stores.RemoteQueues(step.selects))
		}
		for _, b := range c.Stores.Placement.Pending {
			down[b.ID] = protocol.AsError(b.Err).Message
		}
	})
	if err != nil {
		return err
	}
	for i := range queues {
		rq := &queues[i]
		if down[rq.ID] != "" {
			continue
		}
		switch depth, err := rq.DepthWithTimeout(ctx); {
		case err != nil:
			down[rq.ID] = protocol.AsError(err).Message
		case depth.Ready+depth.Delayed > 0:
			reason := fmt.Sprintf("cannot search the %d messages of %s inside broker %s", depth.Ready+depth.Delayed, rq.QueueName, rq.Name())
			result.Unchecked = append(result.Unchecked, Unchecked{rq.QueueName, reason})
		}
	}
	for _, reason := range down {
		result.Unchecked = append(result.Unchecked, Unchecked{Reason: reason})
	}
	return nil
}

// storeHistory stores the history of a canceled remote message, and deletes the oldest one if the
// shard has maxHistories.
func (c *Canceler) storeHistory(queueName string, stored *driver.StoredMessage, actor string) {
	stored.Meta.Queue = queueName
	history := shardhost.HistoryOf(&ledger.EntryHistory{
		Ledger: c.Name, Message: stored.Message, Meta: stored.Meta, EndedAt: c.Clock.Wall, FinalState: ledger.Discarded, SettledBy: ledger.Worker{Name: actor},
	})
	key := historyKey(queueName, stored.Message.ID)
	if err := errors.Join(c.addHistoryKey(key), stores.PutJSON(c.Ledger, key, &history, nil)); err != nil {
		c.Log.Error("failed to store the history of a cancelled message", "queue", queueName, "message_id", stored.Message.ID, "error", err)
	}
}

func historyKey(queueName string, id protocol.MessageID) string {
	return historyKeyPrefix + id.String() + "\n" + queueName
}

// IsCanceled reports whether a message that a remote broker delivers was canceled. The broker delivers it again if the
// router failed between the commit of the cancellation and its acknowledgment to the broker.
func (c *Canceler) IsCanceled(queueName string, id protocol.MessageID) bool {
	return len(c.historyKeys) > 0 && c.Ledger.Metadata(historyKey(queueName, id)) != nil
}

// addHistoryKey makes key the newest one, and deletes the histories beyond maxHistories.
func (c *Canceler) addHistoryKey(key string) error {
	c.historyKeys = append(slices.DeleteFunc(c.historyKeys, func(other string) bool { return other == key }), key)
	for len(c.historyKeys) > maxHistories {
		if err := c.Ledger.PutMetadata(c.historyKeys[0], nil, nil); err != nil {
			return err
		}
		c.historyKeys = c.historyKeys[1:]
	}
	return nil
}

// Restore indexes the histories that previous owners of the shard have stored.
func (c *Canceler) Restore() {
	ended := make(map[string]time.Time)
	for rest, value := range stores.WithPrefix(c.Ledger, historyKeyPrefix) {
		var history wire.History
		_ = json.Unmarshal(value, &history) // an unreadable history is the oldest
		ended[historyKeyPrefix+rest] = history.EndedAt
	}
	c.historyKeys = slices.SortedFunc(maps.Keys(ended), func(a, b string) int { return ended[a].Compare(ended[b]) })
}

// Histories returns the stored histories of a canceled remote message. It must be called on the shard's
// goroutine.
func (c *Canceler) Histories(id protocol.MessageID) (all []wire.History) {
	prefix := historyKeyPrefix + id.String()
	for _, key := range c.historyKeys {
		var history wire.History
		if strings.HasPrefix(key, prefix) && json.Unmarshal(c.Ledger.Metadata(key), &history) == nil {
			all = append(all, history)
		}
	}
	return all
}
