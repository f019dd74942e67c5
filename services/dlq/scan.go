package dlq

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"sort"
	"time"

	"github.com/google/uuid"

	"github.com/waybill-mq/waybill/internal/ops/triage"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// A scan proceeds in steps. These limits bound the memory of a step, and the time for which it
// occupies the shard's goroutine.
const (
	maxStepCount  = 1024
	maxStepBytes  = 1 << 20 // of headers and payloads; a step reads at least one dead letter
	maxStepVisits = 1 << 16 // index items, including removed ones
	// scanBudget is the time after which a request starts no further step. It is well below the time
	// after which a client sends its request again.
	scanBudget = 500 * time.Millisecond
)

// scanCursor is the position of a scan. It does not refer to index positions, so it stays valid while
// dead letters are removed and after a failover.
type scanCursor struct {
	after sortKey
	// The scan ends although dead letters keep arriving, because the first step sets these bounds.
	lastFailure int64
	lastKey     ledger.Key // 0 before the first step
}

const cursorFormat = "%d %s %d %d %d"

func (c scanCursor) String() string {
	return fmt.Sprintf(cursorFormat, c.after.FailedAt, c.after.ID, c.after.Key, c.lastFailure, c.lastKey)
}

func parseCursor(text string) (c scanCursor, err error) {
	if text == "" {
		return scanCursor{after: sortKey{FailedAt: math.MinInt64}}, nil
	}
	var id string
	if _, err = fmt.Sscanf(text, cursorFormat, &c.after.FailedAt, &id, &c.after.Key, &c.lastFailure, &c.lastKey); err == nil {
		c.after.ID, err = uuid.Parse(id)
	}
	if err != nil {
		return c, triage.InvalidCursorError(text)
	}
	return c, nil
}

// scan visits the dead letters of one shard that match a selector, oldest first. The shard's goroutine
// only walks the indexes and starts the reads. Errors, headers and payloads are tested in the
// goroutine of the request.
type scan struct {
	shard    *shardhost.Shard[*dlqShard]
	scope    wire.DLQSelector
	selector *triage.Selector
	cursor   scanCursor
	// read loads each dead letter even if the selector does not need it.
	read bool
	// existingOnly excludes dead letters that arrive after the first step, even if their failure times
	// are older. That includes the new version of an edited dead letter.
	existingOnly bool
	total        int // see scanStep
}

// scanItem is a dead letter in a scan. Outside the shard's goroutine, only the sort key and the cause
// of letter may be used.
type scanItem struct {
	letter  *deadLetter
	message *message.Message // nil if the dead letter was not read
	meta    message.Meta
	err     error
	// queue and run are set only if the dead letter was not read.
	queue string
	run   int64
}

// scanStep is the result of one step.
type scanStep struct {
	items []scanItem
	end   scanCursor
	more  bool
	total int // dead letters in the scan's index
}

func newScan(shard *shardhost.Shard[*dlqShard], q wire.DLQSelector, after string) (*scan, error) {
	selector, err := triage.Compile(q)
	if err != nil {
		return nil, err
	}
	cursor, err := parseCursor(after)
	return &scan{shard: shard, scope: q, selector: selector, cursor: cursor}, err
}

// needsLog reports whether the indexes alone cannot evaluate the selector.
func (s *scan) needsLog() bool {
	return s.selector.NeedsError() || s.selector.NeedsContent() || s.selector.NeedsHistory()
}

// run passes at most limit matches to visit, and returns the cursor at which to continue, or "" at
// the end. It stops early when scanBudget is spent, or before a match for which visit returns false.
func (s *scan) run(ctx context.Context, limit int, visit func(*scanItem) bool) (next string, err error) {
	for began := time.Now(); ; {
		size := maxStepCount
		if !s.needsLog() {
			size = min(size, limit)
		}
		step, err := shardhost.Await(ctx, s.shard, func(d *dlqShard, respond func(scanStep)) {
			d.writes.whenIdle(func() { s.step(d, size, respond) }) // the indexes lack a dead letter during its edit
		})
		if err != nil {
			return "", err
		}
		s.cursor.lastFailure, s.cursor.lastKey, s.total = step.end.lastFailure, step.end.lastKey, step.total
		for i := range step.items {
			item := &step.items[i]
			matches, err := s.matches(ctx, item)
			if err != nil {
				return "", err
			}
			if matches {
				if limit == 0 || !visit(item) {
					return s.cursor.String(), nil
				}
				limit--
			}
			s.cursor.after = item.letter.sortKey()
		}
		if s.cursor = step.end; !step.more {
			return "", nil
		}
		if limit == 0 || time.Since(began) >= scanBudget {
			return s.cursor.String(), nil
		}
	}
}

// matches tests the conditions that the indexes do not cover. It returns an error if that needs an
// unreadable dead letter.
func (s *scan) matches(ctx context.Context, item *scanItem) (bool, error) {
	switch {
	case !s.needsLog():
		return true, nil
	case item.err != nil:
		return false, item.readError()
	}
	summary, _ := message.SplitError(item.meta.Error)
	if !s.selector.MatchError(summary) || !s.selector.MatchHistory(item.message, &item.meta) {
		return false, nil
	}
	if len(s.scope.Filter) == 0 {
		return s.selector.MatchContent(item.message.Headers, item.message.Body), nil
	}
	var isMatch bool
	err := runningFilters.run(ctx, s.scope.Applications, func() { isMatch = s.selector.MatchContent(item.message.Headers, item.message.Body) })
	return isMatch, err
}

func (item *scanItem) readError() error {
	return protocol.Errorf(protocol.CodeInternal, "failed to read dead letter %s from the log: %v (try again, or discard that dead letter)", item.letter.entry.ID, item.err)
}

// step selects the next candidates, at most size of them, and reads them if necessary.
func (s *scan) step(d *dlqShard, size int, respond func(scanStep)) {
	read := s.read || s.needsLog()
	result := scanStep{end: s.cursor, total: s.scopeIndex(d).total()}
	var letters []*deadLetter
	bytes := 0
	for i, l := range s.remaining(d, &result.end) {
		if result.more = len(letters) == size || i == maxStepVisits || read && bytes >= maxStepBytes; result.more {
			break
		}
		result.end.after = l.sortKey()
		if l.hasCause(s.selector.Cause()) && l.entry.Key <= result.end.lastKey && (l.entry.Generation > 0 || !s.selector.NeedsHistory()) {
			letters, bytes = append(letters, l), bytes+int(l.entry.Size)
		}
	}
	if read {
		start := s.cursor.after
		d.load(letters, func(items []scanItem) {
			// An edit may have replaced a dead letter that was removed during the read, so the next step
			// returns to its position.
			if i := slices.IndexFunc(items, func(item scanItem) bool { return item.message == nil && item.err == nil }); i >= 0 {
				items, result.end.after, result.more = items[:i], start, true
				if i > 0 {
					result.end.after = items[i-1].letter.sortKey()
				}
			}
			result.items = items
			respond(result)
		})
		return
	}
	result.items = make([]scanItem, len(letters))
	for i, l := range letters {
		result.items[i] = scanItem{letter: l, queue: l.entry.Queue.Name, run: d.runOf(l.entry)}
	}
	respond(result)
}

// remaining returns the index items that follow c, including removed ones and those of other causes. In the first step, it sets
// the bounds of c.
func (s *scan) remaining(d *dlqShard, c *scanCursor) []*deadLetter {
	items := s.scopeIndex(d).candidates(s.selector.Cause()).between(s.selector.TimeRange())
	if len(items) > 0 && c.lastKey == 0 {
		c.lastFailure, c.lastKey = items[len(items)-1].failedAt, math.MaxUint64
		if s.existingOnly {
			c.lastKey = d.newest
		}
	}
	after := &deadLetter{failedAt: c.after.FailedAt, entry: &ledger.Entry{ID: c.after.ID, Key: c.after.Key}}
	items = items[:sort.Search(len(items), func(i int) bool { return items[i].failedAt > c.lastFailure })]
	return items[sort.Search(len(items), func(i int) bool { return compareDeadLetters(items[i], after) > 0 }):]
}

// scopeIndex returns the index of the selected messages, queue, topic or execution.
func (s *scan) scopeIndex(d *dlqShard) *scopeIndex {
	ids := s.selector.MessageIDs()
	if ids == nil {
		if idx := d.findIndex(&s.scope); idx != nil {
			return idx
		}
		return &scopeIndex{}
	}
	var letters []*deadLetter
	for id := range ids {
		for l := range d.byID.all(id) {
			if !l.isRemoved() && s.selector.MatchMessage(id, l.entry.Queue.Name) {
				letters = append(letters, l)
			}
		}
	}
	slices.SortFunc(letters, compareDeadLetters)
	return &scopeIndex{items: letters}
}

// handleBounds returns a cursor that covers only the dead letters that the shard holds now.
func handleBounds(ctx context.Context, shard *shardhost.Shard[*dlqShard], q wire.DLQSelector) (string, error) {
	return shardhost.Query(ctx, shard, func(d *dlqShard) string {
		// A last key of 0 would mean that the bounds are not set. No dead letter has the key 1 and the
		// lowest failure time.
		c := scanCursor{after: sortKey{FailedAt: math.MinInt64}, lastFailure: math.MinInt64, lastKey: 1}
		if idx := d.findIndex(&q); idx != nil && idx.total() > 0 {
			c.lastFailure, c.lastKey = idx.items[len(idx.items)-1].failedAt, d.newest
		}
		return c.String()
	})
}

// handleSearch returns the next page of a shard's dead letters that match a selector.
func handleSearch(ctx context.Context, shard *shardhost.Shard[*dlqShard], q wire.DLQSearchRequest) (triage.Page, error) {
	var page triage.Page
	s, err := newScan(shard, q.Selector, q.After)
	if err != nil {
		return page, err
	}
	s.read = true
	remaining := triage.MaxPageBytes
	var describeErr error
	var skips skipCheck
	page.Next, err = s.run(ctx, q.Limit, func(item *scanItem) bool {
		var letter *protocol.DeadLetter
		if letter, describeErr = item.describe(q.Full); describeErr != nil {
			return false
		}
		if remaining -= triage.EncodedSize(letter); remaining < 0 && len(page.DeadLetters) > 0 {
			return false
		}
		skips.add(location{item.letter.entry.ID, letter.Queue}, item.meta.Run())
		cursor := s.cursor
		cursor.after = item.letter.sortKey()
		page.DeadLetters, page.Cursors = append(page.DeadLetters, *letter), append(page.Cursors, cursor.String())
		return true
	})
	skips.annotate(ctx, shard, page.DeadLetters)
	if q.Direct && q.After == "" {
		page.Total = int64(s.total)
	}
	if s.cursor.after.FailedAt > 0 {
		page.Reached = shardhost.TimeOf(s.cursor.after.FailedAt)
	}
	return page, cmp.Or(err, describeErr)
}

// describe returns a dead letter that the scan has read. An unreadable dead letter is an error only if
// its content is required.
func (item *scanItem) describe(full bool) (*protocol.DeadLetter, error) {
	switch {
	case !full:
		return item.listEntry(), nil
	case item.err != nil:
		return nil, item.readError()
	default:
		return describeFully(item.letter, item.message, item.meta)
	}
}
