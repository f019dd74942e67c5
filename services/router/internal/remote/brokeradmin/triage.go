package brokeradmin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/google/uuid"

	"github.com/waybill-mq/waybill/internal/ops/triage"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/internal/remote/brokerpool"
)

const (
	// scanBudget is the time after which a request returns a cursor instead of reading on. A queue that
	// the request must visit later than that gets minScanBudget.
	scanBudget    = 500 * time.Millisecond
	minScanBudget = 50 * time.Millisecond
	// scanTimeout limits a request that waits for a broker or for another operation on a queue.
	scanTimeout = shardhost.DLQScanTimeout * 3 / 4
)

// Triage implements triage.Source for the dead letters that one shard has on remote brokers.
type Triage struct {
	Messages *Messages
	// Done is closed when the shard closes. The drivers then release the queues that they keep open.
	Done <-chan struct{}
}

var _ triage.Source = (*Triage)(nil)

// scanCursor is a position in one queue. It depends on no state of the router.
type scanCursor struct {
	queue string // see queueKey
	at    driver.Position
}

// queueKey identifies a queue on one broker. During a migration, a queue is on several brokers.
func queueKey(rq *brokerpool.Queue) string { return rq.QueueName + " " + rq.ID }

const cursorFormat = "%d %s %d %d %d %q"

func (c scanCursor) String() string {
	return fmt.Sprintf(cursorFormat, c.at.FailedAt, c.at.ID, c.at.Generation, c.at.Kept, c.at.End, c.queue)
}

func parseCursor(text string) (c scanCursor, err error) {
	if text == "" {
		return c, nil
	}
	var id string
	if _, err = fmt.Sscanf(text, cursorFormat, &c.at.FailedAt, &id, &c.at.Generation, &c.at.Kept, &c.at.End, &c.queue); err == nil {
		c.at.ID, err = uuid.Parse(id)
	}
	if err != nil {
		return c, triage.InvalidCursorError(text)
	}
	return c, nil
}

// compare orders the cursors of all queues by failure time.
func (c scanCursor) compare(other scanCursor) int {
	return cmp.Or(c.at.Compare(other.at), cmp.Compare(c.queue, other.queue), cmp.Compare(c.at.Kept, other.at.Kept))
}

// scan is the state of one request.
type scan struct {
	*Triage

	selector     *triage.Selector
	after        scanCursor
	queues       []brokerpool.Queue // sorted by queueKey
	unreachable  unreachableBrokers
	deadline     time.Time
	failedBefore time.Time // see wire.DLQApplyRequest
}

func (t *Triage) newScan(ctx context.Context, q wire.DLQSelector, after string) (s *scan, err error) {
	s = &scan{Triage: t, unreachable: pendingBrokers(t.Messages.Brokers.Current()), deadline: time.Now().Add(scanBudget)}
	if s.selector, err = triage.Compile(q); err != nil {
		return nil, err
	}
	if s.after, err = parseCursor(after); err != nil {
		return nil, err
	}
	s.queues, err = t.Messages.Shard.RemoteQueues(ctx, s.selector.MatchQueue)
	s.queues = slices.DeleteFunc(s.queues, func(rq brokerpool.Queue) bool { return !rq.Capabilities().DeadLetters })
	slices.SortFunc(s.queues, func(a, b brokerpool.Queue) int { return cmp.Compare(queueKey(&a), queueKey(&b)) })
	return s, err
}

// matches reports whether the selector selects a dead letter.
func (s *scan) matches(m *driver.StoredMessage) bool {
	letter := brokerpool.DescribeDeadLetter(m, false)
	if m.Position.FailedAt == 0 { // its time is that of the read, which no task would select
		letter.LastFailure = time.Time{}
	}
	if !s.failedBefore.IsZero() && !letter.LastFailure.Before(s.failedBefore) {
		return false
	}
	return s.selector.MatchMetadata(&letter) && s.selector.MatchHistory(m.Message, &m.Meta) && s.selector.MatchContent(m.Message.Headers, m.Message.Body)
}

// newVisit returns a visit of the page after a position. It passes the matching dead letters to decide
// and keeps the others.
func (s *scan) newVisit(after driver.Position, decide func(*driver.StoredMessage) driver.Action) driver.Visit {
	since, _ := s.selector.TimeRange()
	return driver.Visit{
		Page: &driver.Page{After: after, Since: since, Budget: max(time.Until(s.deadline), minScanBudget), Done: s.Done},
		Decide: func(m *driver.StoredMessage) driver.Action {
			if !s.matches(m) {
				return driver.Keep
			}
			return decide(m)
		},
	}
}

// eachQueue calls visit for one queue after another, from the cursor on, until a visit ends early or
// the budget is spent. It returns the cursor at which to continue, or "" at the end. It skips the
// queues of unavailable brokers.
func (s *scan) eachQueue(visit func(rq *brokerpool.Queue, after driver.Position) (driver.VisitResult, error)) (next string, err error) {
	started := false
	err = s.unreachable.visit(s.queues, func(rq *brokerpool.Queue) error {
		at := scanCursor{queue: queueKey(rq)}
		switch {
		case next != "" || at.queue < s.after.queue:
			return nil
		case started && time.Now().After(s.deadline):
			next = at.String()
			return nil
		case at.queue == s.after.queue:
			at = s.after
		}
		started = true
		result, err := visit(rq, at.at)
		if err == nil && result.More {
			next = scanCursor{at.queue, result.Next}.String()
		}
		return err
	})
	return next, err
}

// Causes groups the next matching dead letters.
func (t *Triage) Causes(ctx context.Context, q wire.DLQCausesRequest) (wire.DLQCausesReply, error) {
	ctx, cancel := context.WithTimeout(ctx, scanTimeout)
	defer cancel()
	s, err := t.newScan(ctx, q.Selector, q.After)
	if err != nil {
		return wire.DLQCausesReply{}, err
	}
	var causes triage.Causes
	next, err := s.eachQueue(func(rq *brokerpool.Queue, after driver.Position) (driver.VisitResult, error) {
		return rq.VisitDeadLetters(ctx, rq.QueueName, s.newVisit(after, func(m *driver.StoredMessage) driver.Action {
			letter := brokerpool.DescribeDeadLetter(m, false)
			letter.Skipped = q.CountSkipped && t.Messages.isSkipped(ctx, rq, m)
			causes.Add(&letter)
			return driver.Keep
		}))
	})
	reply := causes.Reply(max(q.Limit, 1))
	reply.Next, reply.UnavailableBrokers = next, s.unreachable.messages()
	return reply, err
}

// FIFOQueues returns the next selected FIFO queues that have dead letters. It skips unavailable brokers, which Apply reports.
func (t *Triage) FIFOQueues(ctx context.Context, q wire.DLQSearchRequest) (page triage.FIFOQueuePage, err error) {
	ctx, cancel := context.WithTimeout(ctx, scanTimeout)
	defer cancel()
	s, err := t.newScan(ctx, q.Selector, q.After)
	if err != nil {
		return page, err
	}
	s.queues = slices.DeleteFunc(s.queues, func(rq brokerpool.Queue) bool { return rq.FIFO == nil })
	page.Next, err = s.eachQueue(func(rq *brokerpool.Queue, _ driver.Position) (driver.VisitResult, error) {
		depth, err := rq.DepthWithTimeout(ctx)
		if depth.Dead > 0 {
			page.Queues = append(page.Queues, *rq.FIFO)
		}
		return driver.VisitResult{}, err
	})
	return page, err
}

// Apply redrives or discards the next matching dead letters of one queue. If it reports an unavailable
// broker, it changed none. After TIMEOUT, it may have changed up to q.Limit.
func (t *Triage) Apply(ctx context.Context, q wire.DLQApplyRequest) (reply wire.DLQApplyReply, err error) {
	action, valid := map[string]driver.Action{opRedrive: driver.Redrive, opDiscard: driver.Discard}[q.Action]
	if !valid {
		return reply, protocol.Errorf(protocol.CodeInvalidArgs, "invalid action %.64q: use %s or %s", q.Action, opRedrive, opDiscard)
	}
	timeout := scanTimeout
	if q.Direct {
		timeout = shardhost.BrokerRequestTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	s, err := t.newScan(ctx, q.Selector, q.After)
	if err != nil {
		return reply, err
	}
	s.failedBefore = q.FailedBefore
	clear(s.unreachable) // see finish
	selected := 0
	reply.Next, err = s.eachQueue(func(rq *brokerpool.Queue, after driver.Position) (driver.VisitResult, error) {
		if selected > 0 || len(s.unreachable) > 0 { // an error in another queue would hide the count
			return driver.VisitResult{More: true, Next: after}, nil
		}
		v := s.newVisit(after, func(m *driver.StoredMessage) driver.Action {
			if selected >= q.Limit {
				return driver.Stop
			}
			if action == driver.Redrive && t.Messages.isSkipped(ctx, rq, m) {
				reply.Refused++
				return driver.Keep
			}
			selected++
			return action
		})
		if v.Actor = q.Actor; q.Direct {
			v.ID, v.Page = onlyID(q.Selector), nil
		}
		result, err := t.Messages.removeDeadLetters(ctx, rq, action, v)
		if reply.Count += result.Changed; reply.Count == 0 && errors.Is(err, driver.ErrFull) {
			selected = 0 // the broker has certainly kept them
		}
		return result, err
	})
	reply.UnavailableBrokers = s.unreachable.messages()
	cause := cmp.Or(err, shardhost.BrokersUnavailableError(reply.UnavailableBrokers))
	if selected > 0 && protocol.CodeOf(cause) == protocol.CodeUnavailable {
		err = protocol.Errorf(protocol.CodeTimeout, "the broker confirmed only %d of %d dead letters of the batch: %s", reply.Count, selected, protocol.AsError(cause).Message)
	}
	if err != nil || reply.Next != "" || q.Direct {
		return reply, err
	}
	return t.finish(reply), nil
}

// finish ends an operation that has covered the connected brokers. It reports the brokers that are not connected, but
// only in a batch that has changed nothing.
func (t *Triage) finish(reply wire.DLQApplyReply) wire.DLQApplyReply {
	pending := pendingBrokers(t.Messages.Brokers.Current()).messages()
	if reply.Count == 0 {
		reply.UnavailableBrokers = append(reply.UnavailableBrokers, pending...)
	} else if len(pending) > 0 {
		reply.Next = scanCursor{}.String() // the other broker's queues can be anywhere in the order
	}
	return reply
}

// Search returns the next matching dead letters.
func (t *Triage) Search(ctx context.Context, q wire.DLQSearchRequest) (triage.Page, error) {
	if q.Direct {
		return t.Messages.searchDirect(ctx, q)
	}
	ctx, cancel := context.WithTimeout(ctx, scanTimeout)
	defer cancel()
	s, err := t.newScan(ctx, q.Selector, q.After)
	if err != nil {
		return triage.Page{}, err
	}
	p := &searchPage{scan: s, limit: max(q.Limit, 1), full: q.Full}
	page := triage.Page{DeadLetters: []protocol.DeadLetter{}}
	if q.Unordered {
		page.Next, err = p.readInTurn(ctx)
	} else if err = p.readMerged(ctx); p.end != nil {
		page.Next, page.Reached = p.end.String(), time.Unix(0, p.end.at.FailedAt).UTC()
	}
	for _, item := range p.items {
		page.DeadLetters, page.Cursors = append(page.DeadLetters, item.letter), append(page.Cursors, item.cursor.String())
	}
	page.UnavailableBrokers = s.unreachable.messages()
	return page, err
}

// searchPage collects the result of a search.
type searchPage struct {
	*scan

	limit int
	full  bool
	items []searchItem
	bytes int
	end   *scanCursor // in a merged search, the last position that the page covers; nil for all
}

// searchItem is a dead letter and the cursor that continues the search after it.
type searchItem struct {
	letter protocol.DeadLetter
	cursor scanCursor
	bytes  int
}

// insert adds a dead letter at offset i, and reports whether the page is still within its limits.
func (p *searchPage) insert(ctx context.Context, i int, rq *brokerpool.Queue, m *driver.StoredMessage, cursor scanCursor) bool {
	rq.DeadLetterLocations.Add(m.Message.ID, rq.QueueName)
	letters := []protocol.DeadLetter{brokerpool.DescribeDeadLetter(m, p.full)}
	letters[0].Skipped = p.Messages.isSkipped(ctx, rq, m)
	p.Messages.truncatePayloads(letters)
	item := searchItem{letters[0], cursor, triage.EncodedSize(&letters[0]) + 2*len(cursor.String())}
	p.items, p.bytes = slices.Insert(p.items, i, item), p.bytes+item.bytes
	return p.fits()
}

func (p *searchPage) fits() bool {
	return len(p.items) <= 1 || len(p.items) <= p.limit && p.bytes <= triage.MaxPageBytes
}

func (p *searchPage) last() *searchItem { return &p.items[len(p.items)-1] }

func (p *searchPage) removeLast() {
	p.bytes -= p.last().bytes
	p.items = p.items[:len(p.items)-1]
}

// readInTurn fills the page from one queue after another.
func (p *searchPage) readInTurn(ctx context.Context) (next string, err error) {
	return p.eachQueue(func(rq *brokerpool.Queue, after driver.Position) (driver.VisitResult, error) {
		return rq.VisitDeadLetters(ctx, rq.QueueName, p.newVisit(after, func(m *driver.StoredMessage) driver.Action {
			if !p.insert(ctx, len(p.items), rq, m, scanCursor{queueKey(rq), m.Position}) {
				p.removeLast()
				return driver.Stop
			}
			return driver.Keep
		}))
	})
}

// readMerged fills the page with the oldest matches of all queues. One cursor serves all queues,
// because they are all sorted in the same way.
func (p *searchPage) readMerged(ctx context.Context) error {
	return p.unreachable.visit(p.queues, func(rq *brokerpool.Queue) error {
		key, after := queueKey(rq), p.after.at
		switch {
		case key < p.after.queue:
			after.Kept = math.MaxInt
		case key > p.after.queue:
			after.Kept = 0
		}
		cursorAt := func(at driver.Position) scanCursor {
			at.End = 0 // it applies to one queue only
			return scanCursor{key, at}
		}
		v := p.newVisit(after, func(m *driver.StoredMessage) driver.Action {
			p.merge(ctx, rq, m, cursorAt(m.Position))
			return driver.Keep
		})
		decide, stopped := v.Decide, false
		v.Decide = func(m *driver.StoredMessage) driver.Action {
			if stopped = p.end != nil && cursorAt(m.Position).compare(*p.end) > 0; stopped {
				return driver.Stop
			}
			return decide(m)
		}
		result, err := rq.VisitDeadLetters(ctx, rq.QueueName, v)
		if err == nil && result.More && !stopped {
			p.endAt(cursorAt(result.Next))
		}
		return err
	})
}

// merge adds a dead letter in order, and ends the page earlier if it is then too large.
func (p *searchPage) merge(ctx context.Context, rq *brokerpool.Queue, m *driver.StoredMessage, cursor scanCursor) {
	i, _ := slices.BinarySearchFunc(p.items, cursor, func(item searchItem, c scanCursor) int { return item.cursor.compare(c) })
	for fits := p.insert(ctx, i, rq, m, cursor); !fits; fits = p.fits() {
		p.removeLast()
		p.end = new(p.last().cursor)
	}
}

// endAt ends the page at the position up to which a queue was read, unless it already ends earlier.
func (p *searchPage) endAt(end scanCursor) {
	if end.compare(p.after) < 0 {
		end = p.after
	}
	if p.end == nil || end.compare(*p.end) < 0 {
		p.end = &end
	}
	for len(p.items) > 0 && p.last().cursor.compare(end) > 0 {
		p.removeLast()
	}
}
