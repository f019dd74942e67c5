package triage

import (
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Limits of a wire.DLQSearchPage.
const (
	DefaultPage = 50
	MaxPage     = 1000
	// MaxPageBytes limits the encoded dead letters of a page, so that it fits the default NATS
	// max_payload of 1 MiB. The first dead letter of a page may be larger.
	MaxPageBytes = 768 << 10
)

// The actions of a wire.DLQApplyRequest.
const (
	Redrive = "redrive"
	Discard = "discard"
)

// CheckAction returns INVALID_ARGS unless action is Redrive or Discard.
func CheckAction(action string) error {
	if action != Redrive && action != Discard {
		return protocol.Errorf(protocol.CodeInvalidArgs, "invalid action %.64q: must be %s or %s", action, Redrive, Discard)
	}
	return nil
}

// Source is one store of dead letters, such as a DLQ shard or the remote brokers of a router shard.
//
// Sources passes it only valid selectors and positive limits. The source defines its own cursors: After
// is empty or a cursor that it returned for the same selector and method. Each call does a bounded
// amount of work, and makes progress if it returns a cursor.
type Source interface {
	// Search returns the next matching dead letters, oldest first. It reports a broker that it cannot
	// read in UnavailableBrokers instead of failing.
	Search(ctx context.Context, q wire.DLQSearchRequest) (Page, error)
	// Causes groups the next matching dead letters. It reports unavailable brokers as Search does.
	Causes(ctx context.Context, q wire.DLQCausesRequest) (wire.DLQCausesReply, error)
	// Apply redrives or discards the next matching dead letters. It reports unavailable brokers as Search
	// does, but only in a batch that has changed nothing.
	Apply(ctx context.Context, q wire.DLQApplyRequest) (wire.DLQApplyReply, error)
}

// Page is the result of Source.Search.
type Page struct {
	wire.DLQSearchPage

	// Cursors holds, for each dead letter, the cursor that continues the search after it.
	Cursors []string `json:"cursors,omitempty"`
	// Reached is the failure time up to which the source has searched. It is optional, and lets older
	// matches of other sources be listed while this source is still searching.
	Reached time.Time `json:"reached,omitzero"`
}

// Sources combines sources, each under a name that stays the same between requests. Its methods
// validate their requests and return INVALID_ARGS for a cursor that they did not issue.
type Sources map[string]Source

// Search returns one page of the matching dead letters of all sources.
func (s Sources) Search(ctx context.Context, q wire.DLQSearchRequest) (wire.DLQSearchPage, error) {
	at, err := s.begin(q.Selector, q.After)
	if err == nil {
		q.Limit, err = checkLimit(q.Limit, DefaultPage, MaxPage)
	}
	if sel := q.Selector; q.Direct && (len(sel.MessageIDs) > 1 || strings.Contains(cmp.Or(sel.MessageIDs...), QueueSeparator) ||
		sel.Cause+sel.Error+sel.Search+sel.Task != "" || len(sel.Filter) > 0 || !sel.Since.IsZero() || !sel.Until.IsZero()) {
		err = protocol.Errorf(protocol.CodeInvalidArgs, "a direct search selects only by queue, topic, execution and one message id: omit direct")
	}
	if err != nil {
		return wire.DLQSearchPage{}, err
	}
	search := func(ctx context.Context, name string) (Page, error) {
		own := q
		own.After = at[name]
		page, err := s[name].Search(ctx, own)
		if err == nil && len(page.Cursors) != len(page.DeadLetters) {
			err = protocol.Errorf(protocol.CodeInternal, "%s listed %d dead letters but %d cursors", name, len(page.DeadLetters), len(page.Cursors))
		}
		return page, err
	}
	if q.Unordered {
		return searchNext(ctx, at, search)
	}
	names := at.names()
	pages, err := mesh.FanOut(names, func(name string) (Page, error) { return search(ctx, name) })
	if err != nil {
		return wire.DLQSearchPage{}, err
	}
	merged, used := mergePages(pages, q.Limit)
	for i, name := range names {
		switch {
		case used[i] == len(pages[i].DeadLetters):
			at.advance(name, pages[i].Next)
		case used[i] > 0:
			at[name] = pages[i].Cursors[used[i]-1]
		}
	}
	merged.Next = at.String()
	return merged, nil
}

// searchNext returns the page of the first source that has more to report.
func searchNext(ctx context.Context, at cursor, search func(context.Context, string) (Page, error)) (wire.DLQSearchPage, error) {
	next := wire.DLQSearchPage{DeadLetters: []protocol.DeadLetter{}}
	for _, name := range at.names() {
		page, err := search(ctx, name)
		if err != nil {
			return wire.DLQSearchPage{}, err
		}
		next.DeadLetters = append(next.DeadLetters, page.DeadLetters...)
		next.UnavailableBrokers = union(next.UnavailableBrokers, page.UnavailableBrokers)
		at.advance(name, page.Next)
		if page.Next != "" || len(page.DeadLetters) > 0 {
			break
		}
	}
	next.Next = at.String()
	return next, nil
}

// mergePages merges pages by failure time, and returns how many dead letters it used from each. It
// stops where a source that has not finished could still find an older dead letter.
func mergePages(pages []Page, limit int) (merged wire.DLQSearchPage, used []int) {
	merged.DeadLetters, used = []protocol.DeadLetter{}, make([]int, len(pages))
	for i := range pages {
		merged.UnavailableBrokers = union(merged.UnavailableBrokers, pages[i].UnavailableBrokers)
		merged.Total, merged.Unsupported = merged.Total+pages[i].Total, cmp.Or(merged.Unsupported, pages[i].Unsupported)
	}
	for remaining := MaxPageBytes; len(merged.DeadLetters) < limit; {
		oldest, oldestAt := -1, time.Time{}
		for i := range pages {
			at, more := pages[i].timeAt(used[i])
			if more && (oldest < 0 || at.Before(oldestAt) || at.Equal(oldestAt) && used[oldest] == len(pages[oldest].DeadLetters)) {
				oldest, oldestAt = i, at
			}
		}
		if oldest < 0 || used[oldest] == len(pages[oldest].DeadLetters) {
			break
		}
		l := &pages[oldest].DeadLetters[used[oldest]]
		if remaining -= EncodedSize(l); remaining < 0 && len(merged.DeadLetters) > 0 {
			break
		}
		merged.DeadLetters = append(merged.DeadLetters, *l)
		used[oldest]++
	}
	return merged, used
}

// timeAt returns the failure time of the page's i-th dead letter. After the last one, it returns the
// earliest time that a dead letter on the next page can have, and whether there is such a page.
func (p *Page) timeAt(i int) (at time.Time, more bool) {
	if i < len(p.DeadLetters) {
		return p.DeadLetters[i].LastFailure, true
	}
	if i > 0 && p.DeadLetters[i-1].LastFailure.After(p.Reached) {
		return p.DeadLetters[i-1].LastFailure, p.Next != ""
	}
	return p.Reached, p.Next != ""
}

// Causes groups the next matching dead letters of all sources. Pass it to CollectCauses to cover all
// of them.
func (s Sources) Causes(ctx context.Context, q wire.DLQCausesRequest) (wire.DLQCausesReply, error) {
	at, err := s.begin(q.Selector, q.After)
	if err == nil {
		q.Limit, err = checkLimit(q.Limit, DefaultCauses, MaxCauses)
	}
	if err != nil {
		return wire.DLQCausesReply{}, err
	}
	names := at.names()
	parts, err := mesh.FanOut(names, func(name string) (wire.DLQCausesReply, error) {
		return s[name].Causes(ctx, wire.DLQCausesRequest{Selector: q.Selector, After: at[name], Limit: MaxCauses, CountSkipped: q.CountSkipped})
	})
	if err != nil {
		return wire.DLQCausesReply{}, err
	}
	var sum Causes
	for i, name := range names {
		sum.Merge(parts[i])
		at.advance(name, parts[i].Next)
	}
	reply := sum.Reply(q.Limit)
	reply.Next = at.String()
	return reply, nil
}

// Apply redrives or discards one batch. It finishes one source before it starts the next, and a
// batch changes only one source, so that an error never hides the count of another source.
func (s Sources) Apply(ctx context.Context, q wire.DLQApplyRequest) (wire.DLQApplyReply, error) {
	at, err := s.begin(q.Selector, q.After)
	if err := cmp.Or(err, CheckAction(q.Action)); err != nil {
		return wire.DLQApplyReply{}, err
	}
	if q.Limit < 1 {
		return wire.DLQApplyReply{}, protocol.Errorf(protocol.CodeInvalidArgs, "invalid limit %d: must be at least 1", q.Limit)
	}
	var reply wire.DLQApplyReply
	for _, name := range at.names() {
		q.After = at[name]
		if reply, err = s[name].Apply(ctx, q); err != nil {
			return wire.DLQApplyReply{}, err
		}
		at.advance(name, reply.Next)
		if reply.Next != "" || reply.Count+reply.Refused > 0 || len(reply.UnavailableBrokers) > 0 {
			break
		}
	}
	reply.Next = at.String()
	return reply, nil
}

// Cursor returns a cursor that starts each source at the source's own cursor, which position returns. That is "" for the
// source's beginning. Calls of position are concurrent.
func (s Sources) Cursor(position func(Source) (string, error)) (string, error) {
	at, names := cursor{}, slices.Collect(maps.Keys(s))
	positions, err := mesh.FanOut(names, func(name string) (string, error) { return position(s[name]) })
	if err != nil {
		return "", err
	}
	for i, name := range names {
		at[name] = positions[i]
	}
	return at.String(), nil
}

// begin validates a request's selector and decodes its cursor.
func (s Sources) begin(selector wire.DLQSelector, after string) (cursor, error) {
	if _, err := Compile(selector); err != nil {
		return nil, err
	}
	at := cursor{}
	if after == "" {
		for name := range s {
			at[name] = ""
		}
		return at, nil
	}
	raw, err := base64.RawURLEncoding.DecodeString(after)
	if err != nil || json.Unmarshal(raw, &at) != nil || len(at) == 0 || slices.ContainsFunc(at.names(), func(name string) bool { return s[name] == nil }) {
		return nil, InvalidCursorError(after)
	}
	return at, nil
}

// InvalidCursorError returns the error for a cursor that cannot be decoded.
func InvalidCursorError(after string) error {
	return protocol.Errorf(protocol.CodeInvalidArgs, "invalid cursor %.64q: pass the value of next from the previous reply, with the same selector", after)
}

// cursor holds the cursor of each source that has not finished.
type cursor map[string]string

func (c cursor) names() []string { return slices.Sorted(maps.Keys(c)) }

// advance stores the Next of a source's reply.
func (c cursor) advance(name, next string) {
	if c[name] = next; next == "" {
		delete(c, name)
	}
}

// String encodes the cursor. It returns "" if every source has finished.
func (c cursor) String() string {
	if len(c) == 0 {
		return ""
	}
	raw, _ := json.Marshal(map[string]string(c)) //nolint:errchkjson // a map of strings always encodes
	return base64.RawURLEncoding.EncodeToString(raw)
}

// EncodedSize returns the number of bytes that a dead letter adds to a reply.
func EncodedSize(l *protocol.DeadLetter) int {
	rest := *l
	rest.Payload = nil // encoding it would dominate the cost
	body, err := json.Marshal(&rest)
	if err != nil {
		return MaxPageBytes
	}
	return len(body) + len(`,"payload":"",`) + base64.StdEncoding.EncodedLen(len(l.Payload))
}

// ErrRedriveRefused is the error of a redrive that refused every selected dead letter.
var ErrRedriveRefused error = protocol.Errorf(protocol.CodeConflict, "nothing was redriven, because each selected dead letter was skipped or its execution has expired (`waybill dlq ls` marks both as skipped), or a pending message holds its unique key: a skip is final, so rerun the execution; for a key, redrive again when its holder has finished")
