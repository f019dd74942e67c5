// Package failure decides what happens to a message after a failed delivery, and retries or
// dead-letters it.
package failure

import (
	"encoding/json"
	"errors"
	"log/slog"
	"slices"
	"strconv"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/delivery"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/shardenv"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

const (
	maxDecideBatch    = 1024                  // deliveries per request
	maxDecideRequests = 4                     // concurrent requests
	decideTimeout     = time.Second           // plus twice the backoff, so that a slow service can reply in time
	minDecideBackoff  = 50 * time.Millisecond // before a failed request is retried
	maxDecideBackoff  = 2 * time.Second

	// maxDeciding is the number of a queue's failed deliveries awaiting a decision at which the
	// queue stops dispatching. The limit is lower while the retry service is unavailable, because
	// these deliveries stay in memory.
	maxDeciding                 = 16384
	maxDecidingWhileUnavailable = 1024
)

// Ledger is the part of ledger.Ledger that this package uses.
type Ledger interface {
	stores.Metadata
	Entry(k ledger.Key) *ledger.Entry
}

// Decider requests retry decisions for a shard's failed deliveries from the retry service, in
// batches. While that service is unavailable, the deliveries wait here and do not count against
// their queue's concurrency.
type Decider struct {
	ShardName string
	Clock     *clock.Tick
	Log       *slog.Logger
	Queues    *queue.Table
	Targets   shardenv.Targets
	Actions   *Actions
	// Request sends body as JSON without waiting for the reply. detail is passed back with the
	// reply to identify the request.
	Request func(subject, detail string, body any) error

	queued        []*delivery.Delivery
	requests      []decideBatch
	lastRequestID uint64
	retryAt       int64 // no request is sent before this time
	backoff       time.Duration
}

// decideBatch is an outstanding request to the retry service. Identical items get identical
// decisions, so each is sent only once. Deliveries that fail together are often identical.
type decideBatch struct {
	id         uint64
	deliveries []*delivery.Delivery
	itemIndex  []int // for each delivery, the index of its item in the request
	itemCount  int   // number of distinct items
	deadline   int64 // a later reply is ignored
}

// Add queues a failed delivery for a decision.
func (dc *Decider) Add(d *delivery.Delivery) { dc.queued = append(dc.queued, d) }

// Tick retries timed-out requests and sends the queued deliveries. It waits until the registry is
// loaded, because the subscriptions and the definitions hold the retry policies.
func (dc *Decider) Tick() {
	for i := range slices.Backward(dc.requests) {
		if dc.Clock.Now >= dc.requests[i].deadline {
			dc.retryBatch(i, "request timed out")
		}
	}
	if dc.Clock.Now < dc.retryAt || !dc.Queues.RegistryLoaded || !dc.Targets.Known() {
		return
	}
	for len(dc.queued) > 0 && len(dc.requests) < dc.requestLimit() {
		dc.sendBatch()
	}
}

// requestLimit returns the maximum number of concurrent requests. It is 1 after a failure.
func (dc *Decider) requestLimit() int {
	if dc.backoff > 0 {
		return 1
	}
	return maxDecideRequests
}

// QueueLimit returns how many failed deliveries of one queue may await a decision.
func (dc *Decider) QueueLimit() int {
	if dc.backoff > 0 {
		return maxDecidingWhileUnavailable
	}
	return maxDeciding
}

// Deliveries returns all deliveries that await a decision.
func (dc *Decider) Deliveries() []*delivery.Delivery {
	all := slices.Clone(dc.queued)
	for _, q := range dc.requests {
		all = append(all, q.deliveries...)
	}
	return all
}

func (dc *Decider) sendBatch() {
	n := min(len(dc.queued), maxDecideBatch)
	dc.lastRequestID++
	q := decideBatch{id: dc.lastRequestID, deliveries: slices.Clone(dc.queued[:n]), deadline: dc.Clock.Now + int64(decideTimeout+2*dc.backoff)}
	dc.queued = slices.Delete(dc.queued, 0, n)
	request := q.buildRequest()
	dc.requests = append(dc.requests, q)
	if err := dc.Request(wire.OpDecide.Subject, strconv.FormatUint(q.id, 10), request); err != nil {
		dc.retryBatch(len(dc.requests)-1, err.Error())
	}
}

// NextDeadline returns when Tick must run next.
func (dc *Decider) NextDeadline() int64 {
	next := clock.Never
	if len(dc.queued) > 0 && len(dc.requests) < dc.requestLimit() {
		next = max(dc.retryAt, dc.Clock.Now+int64(minDecideBackoff))
	}
	for _, q := range dc.requests {
		next = min(next, q.deadline)
	}
	return next
}

func (q *decideBatch) buildRequest() wire.DecideRequest {
	var r wire.DecideRequest
	indexes := make(map[wire.DecideItem]int)
	q.itemIndex = make([]int, len(q.deliveries))
	for i, d := range q.deliveries {
		item := d.DecideItem()
		n, seen := indexes[item]
		if !seen {
			n = len(r.Items)
			indexes[item] = n
			r.Items = append(r.Items, item)
		}
		q.itemIndex[i] = n
	}
	q.itemCount = len(r.Items)
	return r
}

// retryBatch queues the deliveries of the failed request i again and increases the backoff.
func (dc *Decider) retryBatch(i int, reason string) {
	if dc.backoff == 0 {
		dc.Log.Warn("retry service unavailable; holding failed deliveries", "shard", dc.ShardName, "error", reason)
	}
	dc.backoff = min(max(2*dc.backoff, minDecideBackoff), maxDecideBackoff)
	dc.retryAt = dc.Clock.Now + int64(dc.backoff)
	dc.queued = append(dc.requests[i].deliveries, dc.queued...)
	dc.requests = slices.Delete(dc.requests, i, i+1)
}

// HandleReply applies the retry service's decisions. It ignores the reply to a request that has
// timed out.
func (dc *Decider) HandleReply(requestID uint64, m *nats.Msg) {
	i := slices.IndexFunc(dc.requests, func(q decideBatch) bool { return q.id == requestID })
	if i < 0 {
		return
	}
	q := dc.requests[i]
	decisions, err := parseDecisions(m, q.itemCount)
	if err != nil {
		dc.retryBatch(i, err.Error())
		return
	}
	for k, d := range q.deliveries {
		dc.Actions.Apply(d, decisions[q.itemIndex[k]])
	}
	dc.requests = slices.Delete(dc.requests, i, i+1)
	dc.retryAt, dc.backoff = 0, 0
}

func parseDecisions(m *nats.Msg, want int) ([]wire.Decision, error) {
	if m.Header.Get(protocol.HeaderStatus) != "" {
		return nil, errors.New("no responders")
	}
	var reply wire.DecideReply
	if err := json.Unmarshal(m.Data, &reply); err == nil && len(reply.Items) == want {
		return reply.Items, nil
	}
	if e := protocol.ParseErrorBody(m.Data); e != nil {
		return nil, e
	}
	return nil, errors.New("invalid reply from the retry service: want one decision per delivery")
}
