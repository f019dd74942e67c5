package brokeradmin

import (
	"cmp"
	"context"
	"slices"
	"strconv"
	"sync"

	"github.com/google/uuid"
	"go.opentelemetry.io/otel/trace"

	"github.com/waybill-mq/waybill/internal/ops/triage"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/tracing"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/internal/remote/brokerpool"
)

// Operations on dead letters.
const (
	opRedrive = "redrive"
	opDiscard = "discard"
)

// maxDirect limits a direct search, because each page reads the queues from their start.
const maxDirect = 10_000

// searchDirect serves a direct search. Its cursor is the number of dead letters on earlier pages.
func (a *Messages) searchDirect(ctx context.Context, q wire.DLQSearchRequest) (page triage.Page, err error) {
	skip, err := strconv.Atoi(cmp.Or(q.After, "0"))
	if err != nil || skip < 0 {
		return page, triage.InvalidCursorError(q.After)
	}
	if skip >= maxDirect {
		return page, protocol.Errorf(protocol.CodeLimitExceeded, "a list that includes dead letters on a remote broker is limited to %d entries: search or export them instead", maxDirect)
	}
	queues, err := a.deadLetterQueues(ctx, q.Selector)
	if protocol.CodeOf(err) == protocol.CodeUnsupported {
		page.Unsupported, err = protocol.AsError(err), nil
	}
	if err != nil {
		return page, err
	}
	slices.SortFunc(queues, func(a, b brokerpool.Queue) int { return cmp.Compare(queueKey(&a), queueKey(&b)) })
	var all []searchItem
	unreachable := pendingBrokers(a.Brokers.Current())
	err = unreachable.visit(queues, func(rq *brokerpool.Queue) error {
		items, total, err := a.readHead(ctx, rq, &q, skip+q.Limit+1)
		if all = append(all, items...); skip == 0 {
			page.Total += total
		}
		return err
	})
	slices.SortStableFunc(all, func(a, b searchItem) int { return cmp.Compare(a.cursor.at.FailedAt, b.cursor.at.FailedAt) })
	for i := skip; i < min(skip+q.Limit, len(all)); i++ {
		page.DeadLetters, page.Cursors = append(page.DeadLetters, all[i].letter), append(page.Cursors, strconv.Itoa(i+1))
	}
	a.truncatePayloads(page.DeadLetters)
	page.DeadLetters = shardhost.TrimToPage(page.DeadLetters)
	page.Cursors, page.UnavailableBrokers = page.Cursors[:len(page.DeadLetters)], unreachable.messages()
	if end := skip + len(page.DeadLetters); end < len(all) {
		page.Next = strconv.Itoa(end)
	}
	return page, err
}

// readHead returns the first n matching dead letters of a queue, and the number of all its dead letters. The times
// in the items' cursors never decrease, so that sorting keeps the queue's order: a dead letter can be written some
// time after its failure.
func (a *Messages) readHead(ctx context.Context, rq *brokerpool.Queue, q *wire.DLQSearchRequest, n int) (items []searchItem, total int64, err error) {
	id := onlyID(q.Selector)
	if q.Recent && !rq.DeadLetterLocations.Has(id, rq.QueueName) {
		return nil, 0, nil
	}
	depth, err := rq.Depth(ctx, rq.QueueName, nil)
	if err != nil || depth.Dead == 0 {
		return nil, 0, err
	}
	found, err := rq.BrowseDeadLetters(ctx, rq.QueueName, n, id)
	var item searchItem
	for i := range found {
		rq.DeadLetterLocations.Add(found[i].Message.ID, rq.QueueName)
		item.letter = brokerpool.DescribeDeadLetter(&found[i], q.Full)
		item.letter.Skipped = a.isSkipped(ctx, rq, &found[i])
		item.cursor.at.FailedAt = max(item.cursor.at.FailedAt, item.letter.LastFailure.UnixNano())
		items = append(items, item)
	}
	return items, depth.Dead, err
}

// isSkipped reports whether the execution of a dead letter is known to have skipped it. If such a message is redriven
// nevertheless, its shard dead-letters it again.
func (a *Messages) isSkipped(ctx context.Context, rq *brokerpool.Queue, m *driver.StoredMessage) bool {
	if rq.SkippingRun == 0 {
		return false
	}
	skipped, err := a.Shard.SkippedItems(ctx, rq.QueueName, []shardhost.ItemRef{{ID: m.Message.ID, Run: rq.SkippingRun}})
	return err == nil && len(skipped) > 0
}

// onlyID returns the message id of a valid selector that has exactly one, and otherwise the zero id.
func onlyID(s wire.DLQSelector) (id protocol.MessageID) {
	if len(s.MessageIDs) == 1 {
		id, _ = uuid.Parse(s.MessageIDs[0])
	}
	return id
}

// deadLetterQueues returns the matching remote queues that can have dead letters. It returns an
// error if the named queue or topic is on a broker without a DLQ and was never on a remote broker
// with one.
func (a *Messages) deadLetterQueues(ctx context.Context, s wire.DLQSelector) ([]brokerpool.Queue, error) {
	noDLQ, err := a.Shard.BrokerWithoutDLQ(ctx, s.Queue, s.Topic)
	if err != nil {
		return nil, err
	}
	queues, err := a.Shard.RemoteQueues(ctx, func(name string) bool {
		return shardhost.MatchesScope(name, s.Queue, s.Topic, s.Execution) && s.Applications.HasQueue(name)
	})
	if err != nil {
		return nil, err
	}
	queues = slices.DeleteFunc(queues, func(rq brokerpool.Queue) bool { return !rq.Capabilities().DeadLetters })
	if noDLQ != nil && len(queues) == 0 {
		if err := noDLQ.Info().DLQError; err != nil {
			return nil, err
		}
		return nil, broker.CheckSupport(noDLQ.Info(), broker.FeatureDLQ)
	}
	return queues, nil
}

// replyOverheadBytes exceeds the size of a reply with one dead letter, excluding the payload. It
// covers the error text and both encodings of the headers.
const replyOverheadBytes = 512 << 10

// truncatePayloads truncates each payload to a size that fits in a reply.
func (a *Messages) truncatePayloads(deadLetters []protocol.DeadLetter) {
	maxBytes := max(int(a.Conn.MaxPayload())-replyOverheadBytes, replyOverheadBytes) / 4 * 3 // allow for base64 encoding
	for i := range deadLetters {
		if dl := &deadLetters[i]; len(dl.Payload) > maxBytes {
			dl.Payload, dl.Truncated = dl.Payload[:maxBytes], true
		}
	}
}

// removeDeadLetters runs a visit that redrives or discards dead letters, as action indicates, and
// adds them to the queue's counters.
func (a *Messages) removeDeadLetters(ctx context.Context, rq *brokerpool.Queue, action driver.Action, v driver.Visit) (driver.VisitResult, error) {
	if request := trace.SpanContextFromContext(ctx); a.Tracer != nil && request.IsSampled() {
		v.Decide = a.traceDecisions(request, rq.QueueName, v.Decide)
	}
	var removed []protocol.MessageID
	redriven := make(map[protocol.MessageID]uint32)
	var refusal error
	// An operation delays the outcome of the queue's execution, so it begins only when it removes a dead letter.
	var end func(counter ledger.Counter, n int64, uncertain bool)
	begin := sync.OnceFunc(func() { end = a.Shard.BeginAdminOp(rq.QueueName) })
	decide, prepare := v.Decide, sync.OnceFunc(func() { refusal = a.prepareRemoval(ctx, rq, action) })
	v.Decide = func(m *driver.StoredMessage) driver.Action {
		action := decide(m)
		if action == driver.Redrive || action == driver.Discard && !a.Shard.IsRecorded(ctx, rq.QueueName, m.Message) {
			prepare()
		}
		if action == driver.Redrive && refusal == nil && redrivesThroughLedger(rq) {
			refusal = a.checkFitsLedger(ctx, rq.QueueName, m.Message)
		}
		if refusal != nil {
			return driver.Stop
		}
		if action == driver.Redrive {
			redriven[m.Message.ID] = m.Meta.Generation
		}
		if action == driver.Discard || action == driver.Redrive {
			begin()
			removed = append(removed, m.Message.ID)
		}
		return action
	}
	result, err := rq.VisitDeadLetters(ctx, rq.QueueName, v)
	a.Shard.RecheckBlocks(rq.QueueName, action == driver.Discard, removed...)
	if action == driver.Discard && err == nil {
		a.Shard.Discarded(rq.QueueName, removed)
	}
	counter := ledger.Discarded
	if action == driver.Redrive {
		counter = ledger.Redriven
	}
	if len(redriven) > 0 && result.Changed > 0 {
		a.Shard.Redriven(rq.QueueName, redriven, result.Changed < int64(len(redriven)))
	}
	if end != nil {
		end(counter, result.Changed, err != nil && action == driver.Discard)
	}
	if err == nil && result.Changed == 0 { // otherwise an error would hide the count, so the next batch reports it
		err = refusal
	}
	return result, err
}

// prepareRemoval runs before a visit redrives or discards its first dead letter.
func (a *Messages) prepareRemoval(ctx context.Context, rq *brokerpool.Queue, action driver.Action) error {
	switch {
	case action == driver.Discard: // the queue's execution must not succeed afterwards, even if the router crashes
		return a.Shard.Abandon(ctx, rq.QueueName)
	case redrivesThroughLedger(rq):
		return a.Shard.AdmitRedrive(ctx, rq.QueueName)
	case scope.ExecutionOf(rq.QueueName) != "":
		return a.Shard.Untrim(ctx, rq.QueueName, rq.ID)
	default:
		return nil
	}
}

// redrivesThroughLedger reports whether the redriven dead letters of rq wait for their turn in the ledger, because the
// broker would deliver them ahead of the topic's backlog.
func redrivesThroughLedger(rq *brokerpool.Queue) bool {
	return rq.FIFO != nil && rq.Info().SeparateTopicStorage && scope.SubscribedTopic(rq.QueueName) != ""
}

// checkFitsLedger returns PAYLOAD_TOO_LARGE if m would have to wait in the ledger and is too large for it.
func (a *Messages) checkFitsLedger(ctx context.Context, queue string, m *message.Message) error {
	limit := ledger.MaxPayloadSize(a.Conn.MaxPayload())
	if len(m.Body) <= limit {
		return nil
	}
	if isFirst, err := a.Shard.IsBlocker(ctx, queue, m.ID); isFirst || err != nil {
		return err
	}
	return protocol.Errorf(protocol.CodePayloadTooLarge, "the redrive stopped at dead letter %s of %s, which would overtake its FIFO group because it exceeds %d bytes: publish its payload again and discard it", m.ID, queue, limit)
}

// traceDecisions wraps decide, so that it records a span below request for each traced dead letter that
// is redriven or discarded. The next attempt of a redriven message links to that span.
func (a *Messages) traceDecisions(request trace.SpanContext, queue string, decide func(*driver.StoredMessage) driver.Action) func(*driver.StoredMessage) driver.Action {
	operations, destination := map[driver.Action]string{driver.Redrive: opRedrive, driver.Discard: opDiscard}, tracing.NewDestination(queue)
	return func(m *driver.StoredMessage) driver.Action {
		action := decide(m)
		if op := operations[action]; op != "" && m.Meta.Spans != "" {
			m.Meta.Spans = a.Tracer.RecordAdmin(request, op, m.Meta.Spans, destination, tracing.Message{ID: m.Message.ID.String(), Generation: m.Meta.Generation})
		}
		return action
	}
}
