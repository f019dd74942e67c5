package router

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"slices"
	"sync"
	"time"
	"unicode/utf8"

	"github.com/google/uuid"

	"github.com/waybill-mq/waybill/internal/ledger"
	"github.com/waybill-mq/waybill/internal/shardhost"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

// maxPageBytes keeps the messages in one reply well below 1 MiB.
const maxPageBytes = 768 << 10

// Operations on dead letters.
const (
	opRedrive = "redrive"
	opDiscard = "discard"
)

// serveDeadLetterRequests subscribes to the admin requests for dead letters and delayed messages.
func (o *shardHandle) serveDeadLetterRequests() error {
	return errors.Join(
		serve(o, protocol.VerbDLQList, o.listDeadLetters),
		serve(o, protocol.VerbDLQOp, o.applyDeadLetterOp),
		o.serveDelayedRequests(),
	)
}

// queueMatcher returns a predicate that matches the given queue, or else the queues of the given
// topic, or else all queues.
func queueMatcher(queue, topic string) func(string) bool {
	return func(name string) bool {
		switch {
		case queue != "":
			return name == queue
		case topic != "":
			return scope.SubscribedTopic(name) == topic
		}
		return true
	}
}

// listDeadLetters returns a page of the dead letters on remote brokers.
func (o *shardHandle) listDeadLetters(ctx context.Context, q protocol.BrokerDLQListRequest) (protocol.BrokerDLQPage, error) {
	page := protocol.BrokerDLQPage{DeadLetters: []protocol.DeadLetter{}}
	var all []orderedDeadLetter
	id, err := parseMessageID(q.MessageID)
	if err != nil {
		return page, err
	}
	queues, unreachable, err := o.selectDeadLetterQueues(ctx, q.Queue, q.Topic, q.Execution, q.CachedOnly, id)
	if err != nil {
		return page, err
	}
	for _, rq := range queues {
		if unreachable.has(&rq) {
			continue
		}
		total, found, err := rq.listDeadLetters(ctx, id, &q)
		if err != nil && !unreachable.record(&rq, err) {
			return page, err
		}
		page.Total += total
		all = append(all, withSortKeys(found)...)
	}
	page.UnavailableBrokers = unreachable.messages()
	slices.SortStableFunc(all, func(a, b orderedDeadLetter) int { return cmp.Compare(a.sortKey, b.sortKey) })
	for _, item := range all[max(0, min(q.Skip, len(all))):] {
		page.DeadLetters, page.Order = append(page.DeadLetters, item.deadLetter), append(page.Order, item.sortKey)
	}
	o.svc.truncatePayloads(page.DeadLetters)
	page.DeadLetters = Qreport_TrimToPage(page.DeadLetters)
	page.Order = page.Order[:len(page.DeadLetters)]
	return page, nil
}

// selectDeadLetterQueues returns the remote queues that match a request, and the brokers that are
// not connected. If cachedOnly is set, it returns only the queues in which id was seen recently.
func (o *shardHandle) selectDeadLetterQueues(ctx context.Context, queue, topic, execution string, cachedOnly bool, id protocol.MessageID) ([]Qbrokerpool_Queue, unreachableBrokers, error) {
	queues, err := o.deadLetterQueues(ctx, queue, topic)
	queues = slices.DeleteFunc(queues, func(rq Qbrokerpool_Queue) bool { return !shardhost.InExecution(rq.QueueName, execution) })
	if !cachedOnly {
		return queues, o.svc.pendingBrokerErrors(), err
	}
	return slices.DeleteFunc(queues, func(rq Qbrokerpool_Queue) bool { return !rq.DeadLetterLocations.Has(id, rq.QueueName) }), unreachableBrokers{}, err
}

// listDeadLetters returns the queue's number of dead letters and those that q selects.
func (rq *Qbrokerpool_Queue) listDeadLetters(ctx context.Context, id protocol.MessageID, q *protocol.BrokerDLQListRequest) (int64, []protocol.DeadLetter, error) {
	depth, err := rq.Depth(ctx, rq.QueueName, nil)
	if err != nil || depth.Dead == 0 || q.Limit <= 0 && id == (protocol.MessageID{}) {
		return depth.Dead, nil, err
	}
	found, err := rq.readDeadLetters(ctx, id, q.Limit, q.Payloads)
	return depth.Dead, found, err
}

// orderedDeadLetter is a dead letter with a key for merging it with those of other queues.
type orderedDeadLetter struct {
	deadLetter protocol.DeadLetter
	sortKey    int64 // returned in the page's Order field
}

// withSortKeys assigns non-decreasing sort keys that preserve a queue's order. A dead letter can be
// written some time after its failure, so sorting by failure time alone would make a page depend on
// how many dead letters were read.
func withSortKeys(deadLetters []protocol.DeadLetter) []orderedDeadLetter {
	all, sortKey := make([]orderedDeadLetter, len(deadLetters)), int64(0)
	for i := range deadLetters {
		sortKey = max(sortKey, deadLetters[i].LastFailure.UnixNano())
		all[i] = orderedDeadLetter{deadLetters[i], sortKey}
	}
	return all
}

// deadLetterQueues returns the matching remote queues that can have dead letters. It returns an
// error if the named queue or topic is on a broker without a DLQ and was never on a remote broker
// with one.
func (o *shardHandle) deadLetterQueues(ctx context.Context, queue, topic string) ([]Qbrokerpool_Queue, error) {
	type lookup struct {
		noDLQ  *shardRemote
		queues []Qbrokerpool_Queue
	}
	a, err := queryShard(ctx, o, func(sh *shard) lookup {
		return lookup{sh.remoteWithoutDLQ(queue, topic), sh.remoteQueues(queueMatcher(queue, topic))}
	})
	if err != nil {
		return nil, err
	}
	queues := slices.DeleteFunc(a.queues, func(rq Qbrokerpool_Queue) bool { return !rq.Capabilities().DeadLetters })
	if a.noDLQ != nil && len(queues) == 0 {
		if err := a.noDLQ.Info().DLQError; err != nil {
			return nil, err
		}
		return nil, broker.CheckSupport(a.noDLQ.Info(), broker.FeatureDLQ)
	}
	return queues, nil
}

// remoteWithoutDLQ returns the broker of the queue or topic if it has no DLQ, and nil otherwise.
func (sh *shard) remoteWithoutDLQ(queue, topic string) *shardRemote {
	if len(sh.remotes) == 0 || queue == "" && topic == "" {
		return nil
	}
	id := sh.placement.Routing.BrokerForTopic(topic)
	if queue != "" {
		id = sh.placement.Routing.BrokerForQueue(queue)
	}
	if r := sh.activeRemote(id); r != nil && !r.caps.DeadLetters {
		return r
	}
	return nil
}

// parseMessageID parses a message id. It returns the zero id for an empty string.
func parseMessageID(text string) (protocol.MessageID, error) {
	if text == "" {
		return protocol.MessageID{}, nil
	}
	id, err := uuid.Parse(text)
	if err != nil {
		return protocol.MessageID{}, protocol.Errorf(protocol.CodeNotFound, "no dead letter has the id %.64q", text)
	}
	return id, nil
}

// readDeadLetters reads up to limit dead letters or, if id is not zero, the one with that id.
func (rq *Qbrokerpool_Queue) readDeadLetters(ctx context.Context, id protocol.MessageID, limit int, payloads bool) ([]protocol.DeadLetter, error) {
	byID := id != (protocol.MessageID{})
	found, err := rq.BrowseDeadLetters(ctx, rq.QueueName, limit, id)
	for i := range found {
		rq.DeadLetterLocations.Add(found[i].Message.ID, rq.QueueName)
	}
	deadLetters := make([]protocol.DeadLetter, 0, len(found))
	for i := range found {
		deadLetter := Qreport_DescribeDeadLetter(&found[i], byID)
		if payloads {
			deadLetter.Payload = found[i].Message.Body
		}
		deadLetters = append(deadLetters, deadLetter)
	}
	return deadLetters, err
}

// Qbrokerpool_LocationCache records the queues in which dead letters were recently seen, so that a lookup by id
// need not search every queue.
type Qbrokerpool_LocationCache struct {
	mu     sync.Mutex
	queues map[protocol.MessageID][]string
}

// maxCachedLocations is the size at which a Qbrokerpool_LocationCache is cleared.
const maxCachedLocations = 1 << 16

func (s *Qbrokerpool_LocationCache) Add(id protocol.MessageID, queue string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.queues == nil || len(s.queues) >= maxCachedLocations {
		s.queues = make(map[protocol.MessageID][]string)
	}
	if !slices.Contains(s.queues[id], queue) {
		s.queues[id] = append(s.queues[id], queue)
	}
}

func (s *Qbrokerpool_LocationCache) Has(id protocol.MessageID, queue string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Contains(s.queues[id], queue)
}

// Qreport_DescribeDeadLetter converts a stored dead letter to the DLQ service's format. includeBody adds
// the headers and payload.
func Qreport_DescribeDeadLetter(stored *driver.StoredMessage, includeBody bool) protocol.DeadLetter {
	m, meta := stored.Message, &stored.Meta
	deadLetter := protocol.DeadLetter{
		MessageID: m.ID.String(), Queue: meta.Queue, Source: meta.Source, Reason: meta.Reason, Error: meta.Error,
		Attempts: meta.Attempt, Generation: meta.Generation, PublishedAt: timeFromNanos(m.PublishedAt),
		FirstFailure: timeFromNanos(meta.FirstFailure), LastFailure: timeFromNanos(cmp.Or(meta.LastFailure, m.PublishedAt)),
		SizeBytes: stored.SizeBytes(), Group: m.Group, Priority: m.Priority,
	}
	deadLetter.Execution, deadLetter.Route, _ = scope.ParseScoped(meta.Queue)
	deadLetter.Topic = scope.SubscribedTopic(meta.Queue)
	if !includeBody {
		return deadLetter
	}
	deadLetter.Headers, deadLetter.Payload = m.Headers, m.Body
	for name, values := range m.Headers {
		if slices.ContainsFunc(values, func(v string) bool { return !utf8.ValidString(v) }) {
			if deadLetter.HeadersBase64 == nil {
				deadLetter.HeadersBase64 = make(map[string][][]byte)
			}
			for _, v := range values {
				deadLetter.HeadersBase64[name] = append(deadLetter.HeadersBase64[name], []byte(v))
			}
		}
	}
	return deadLetter
}

func timeFromNanos(ns int64) time.Time {
	if ns == 0 {
		return time.Time{}
	}
	return time.Unix(0, ns).UTC()
}

// replyOverheadBytes exceeds the size of a reply with one dead letter, excluding the payload. It
// covers the error text and both encodings of the headers.
const replyOverheadBytes = 512 << 10

// truncatePayloads truncates each payload to a size that fits in a reply.
func (s *Service) truncatePayloads(deadLetters []protocol.DeadLetter) {
	maxBytes := max(int(s.conn.MaxPayload())-replyOverheadBytes, replyOverheadBytes) / 4 * 3 // allow for base64 encoding
	for i := range deadLetters {
		if dl := &deadLetters[i]; len(dl.Payload) > maxBytes {
			dl.Payload, dl.Truncated = dl.Payload[:maxBytes], true
		}
	}
}

// Qreport_TrimToPage returns the longest prefix that fits in maxPageBytes of JSON. The first element is
// included even if it is too large.
func Qreport_TrimToPage[L any](deadLetters []L) []L {
	remaining := maxPageBytes
	for i := range deadLetters {
		var size bytes.Buffer
		if err := json.NewEncoder(&size).Encode(&deadLetters[i]); err != nil {
			return deadLetters[:i]
		}
		if remaining -= size.Len(); remaining < 0 && i > 0 {
			return deadLetters[:i]
		}
	}
	return deadLetters
}

// applyDeadLetterOp redrives or discards the dead letters that are currently on remote brokers.
// Dead letters of a closed execution are not redriven.
func (o *shardHandle) applyDeadLetterOp(ctx context.Context, q protocol.BrokerDLQOpRequest) (protocol.DLQOpReply, error) {
	var reply protocol.DLQOpReply
	if q.Action != opRedrive && q.Action != opDiscard {
		return reply, protocol.Errorf(protocol.CodeInvalidArgs, "invalid action %.64q: use %s or %s", q.Action, opRedrive, opDiscard)
	}
	id, err := parseMessageID(q.MessageID)
	if err != nil {
		return reply, err
	}
	queues, unreachable, err := o.selectDeadLetterQueues(ctx, q.Queue, q.Topic, q.Execution, q.CachedOnly, id)
	if err != nil {
		return reply, err
	}
	for _, rq := range queues {
		if unreachable.has(&rq) {
			continue
		}
		if err := o.applyDeadLetterOpToQueue(ctx, &rq, id, &q, &reply); err != nil && !unreachable.record(&rq, err) {
			return reply, err
		}
	}
	reply.UnavailableBrokers = unreachable.messages()
	return reply, nil
}

func (o *shardHandle) applyDeadLetterOpToQueue(ctx context.Context, rq *Qbrokerpool_Queue, id protocol.MessageID, q *protocol.BrokerDLQOpRequest, reply *protocol.DLQOpReply) error {
	if rq.ExecutionClosed && q.Action == opRedrive {
		n, err := rq.countDeadLetters(ctx, id)
		reply.Refused += n
		return err
	}
	end := beginAdminOp(o, rq.QueueName)
	n, err := rq.ApplyDeadLetterOp(ctx, rq.QueueName, driver.AdminOp{Redrive: q.Action == opRedrive, ID: id, Actor: q.Actor})
	reply.Count += n
	o.countAdminOp(rq.QueueName, q.Action, n)
	end(err != nil && q.Action == opDiscard)
	return err
}

// countDeadLetters returns the number of dead letters with the given id, or of all dead letters if
// id is zero.
func (rq *Qbrokerpool_Queue) countDeadLetters(ctx context.Context, id protocol.MessageID) (int64, error) {
	if id != (protocol.MessageID{}) {
		found, err := rq.BrowseDeadLetters(ctx, rq.QueueName, 1, id)
		return int64(len(found)), err
	}
	depth, err := rq.Depth(ctx, rq.QueueName, nil)
	return depth.Dead, err
}

// countAdminOp adds n to the queue's redriven or discarded counter.
func (o *shardHandle) countAdminOp(queue, action string, n int64) {
	if n == 0 {
		return
	}
	counter := ledger.Redriven
	if action == opDiscard {
		counter = ledger.Discarded
	}
	o.running.Send(funcEvent(func(sh *shard) { sh.ledger.Count(queue, counter, uint64(n)) }))
}
