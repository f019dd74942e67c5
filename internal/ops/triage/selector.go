package triage

import (
	"cmp"
	"encoding/json"
	"iter"
	"maps"
	"math"
	"slices"
	"strings"
	"sync"
	"time"
	"unicode/utf8"

	"github.com/google/uuid"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/filter"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// Limits of a wire.DLQSelector.
const (
	MaxMessageIDs = 1000
	MaxText       = 1024 // bytes of Error and of Search
)

// Selector is a validated wire.DLQSelector. A dead letter is selected if it passes
// MatchMetadata, MatchHistory and MatchContent. A Selector is safe for concurrent use.
type Selector struct {
	queue, topic, execution string
	applications            wire.Applications
	ids                     map[protocol.MessageID][]string // their queues, where "" is any; nil selects every message
	cause                   CauseID                         // 0 selects every cause
	since, until            int64                           // Unix nanoseconds
	errorText               string                          // in lowercase
	search                  textSearch
	labels                  string // in the form of protocol.Labels.String
	taskActor               string // suffix of the actor of the last redrive
	filter                  *filter.Filter
}

// Compile validates a selector whose queue is a full name. It returns INVALID_ARGS, INVALID_NAME or
// INVALID_FILTER.
func Compile(q wire.DLQSelector) (*Selector, error) {
	switch {
	case q.Queue != "" && q.Topic != "" || q.Execution != "" && q.Queue+q.Topic != "":
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "queue, topic and execution are mutually exclusive: set at most one")
	case q.MessageIDs != nil && len(q.MessageIDs) == 0:
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "message_ids is empty: list at least one id, or omit the field to select every message")
	case len(q.MessageIDs) > MaxMessageIDs:
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "the selector has %d message ids: use at most %d at a time", len(q.MessageIDs), MaxMessageIDs)
	case len(q.Error) > MaxText || len(q.Search) > MaxText:
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "the text to find is too long: error and search are limited to %d bytes each", MaxText)
	case !utf8.ValidString(q.Error) || !utf8.ValidString(q.Search):
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "the text to find is not valid UTF-8: export the dead letters to search for other bytes")
	case !q.Since.IsZero() && !q.Until.IsZero() && !q.Since.Before(q.Until):
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "the time range is empty: since (%s) must be before until (%s)", q.Since.Format(time.RFC3339), q.Until.Format(time.RFC3339))
	}
	s := &Selector{
		queue: q.Queue, topic: q.Topic, execution: q.Execution, applications: q.Applications, errorText: strings.ToLower(q.Error), search: newTextSearch(q.Search), labels: q.Labels.String(),
		since: nanoseconds(q.Since), until: math.MaxInt64,
	}
	if !q.Until.IsZero() {
		s.until = nanoseconds(q.Until)
	}
	if !q.Since.IsZero() || !q.Until.IsZero() {
		// An external message without a timestamp has the failure time 0, and is in no time range.
		s.since, s.until = max(s.since, 1), max(s.until, 1)
	}
	if q.Task != "" {
		s.taskActor = TaskActor("", q.Task)
	}
	var err error
	if s.ids, err = parseIDs(q.MessageIDs); err == nil && q.Execution != "" {
		err = scope.CheckExecution(q.Execution)
	}
	if err = cmp.Or(err, q.Applications.Check(), q.Labels.Check()); err == nil && q.Cause != "" {
		s.cause, err = parseCauseID(q.Cause)
	}
	if err == nil && len(q.Filter) > 0 {
		s.filter, err = compileFilter(q.Filter)
	}
	if err != nil {
		return nil, err
	}
	return s, nil
}

// compileFilter rejects paths that no dead letter has, because $ne and $not on such a path would
// select every dead letter.
func compileFilter(raw []byte) (*filter.Filter, error) {
	f, err := filter.Compile(raw)
	if err != nil {
		return nil, err
	}
	for _, path := range f.Paths() {
		isHeader := strings.HasPrefix(path+".", "metadata.headers.") && path == strings.ToLower(path)
		if !isHeader && !strings.HasPrefix(path+".", "input.") {
			return nil, protocol.Errorf(protocol.CodeInvalidArgs,
				"dead letters have no path %.100q: filter on input or on metadata.headers with lowercase names, and select errors with --error or --cause", path)
		}
	}
	return f, nil
}

// QueueSeparator separates the id from the queue in an element of wire.DLQSelector.MessageIDs.
const QueueSeparator = "@"

func parseIDs(texts []string) (map[protocol.MessageID][]string, error) {
	var ids map[protocol.MessageID][]string
	for _, text := range texts {
		idText, queue, hasQueue := strings.Cut(text, QueueSeparator)
		id, err := uuid.Parse(idText)
		if err != nil || hasQueue && queue == "" {
			return nil, protocol.Errorf(protocol.CodeInvalidArgs, "invalid message id %.64q: must be a UUID (see waybill dlq ls)", text)
		}
		if ids == nil {
			ids = map[protocol.MessageID][]string{}
		}
		ids[id] = append(ids[id], queue)
	}
	return ids, nil
}

// nanoseconds is like t.UnixNano, but saturates instead of overflowing.
func nanoseconds(t time.Time) int64 { return int64(t.Sub(time.Unix(0, 0))) }

// MatchesAll reports whether s selects every dead letter, or every one of its applications.
func (s *Selector) MatchesAll() bool {
	return s.queue+s.topic+s.execution == "" && s.MatchesWholeQueues()
}

// MatchesWholeQueues reports whether s selects every dead letter of the queues that pass MatchQueue.
func (s *Selector) MatchesWholeQueues() bool {
	return s.ids == nil && s.cause == 0 && s.since == math.MinInt64 && s.until == math.MaxInt64 && !s.NeedsError() && !s.NeedsContent() && !s.NeedsHistory()
}

// NeedsError reports whether s tests the text of the error, beyond its cause.
func (s *Selector) NeedsError() bool { return s.errorText != "" }

// NeedsContent reports whether s tests the headers or the payload.
func (s *Selector) NeedsContent() bool { return s.search.text+s.labels != "" || !s.filter.MatchesAll() }

// MessageIDs returns the selected message ids in no particular order, or nil if s selects every
// message.
func (s *Selector) MessageIDs() iter.Seq[protocol.MessageID] {
	if s.ids == nil {
		return nil
	}
	return maps.Keys(s.ids)
}

// Cause returns the selected cause, or 0 if s selects every cause.
func (s *Selector) Cause() CauseID { return s.cause }

// TimeRange returns the range of the last failure in Unix nanoseconds. It includes since and
// excludes until.
func (s *Selector) TimeRange() (since, until int64) { return s.since, s.until }

// Through returns a copy of s that selects no dead letter whose last failure is after the given Unix nanoseconds.
func (s *Selector) Through(last int64) *Selector {
	narrowed := *s
	if last < s.until {
		narrowed.until = max(s.since, last+1)
	}
	return &narrowed
}

// MatchQueue reports whether s may select dead letters of the queue with the given full name.
func (s *Selector) MatchQueue(name string) bool {
	switch {
	case !s.applications.HasQueue(name):
		return false
	case s.queue != "":
		return name == s.queue
	case s.topic != "":
		return scope.SubscribedTopic(name) == s.topic
	case s.execution != "":
		execution, _, _ := scope.ParseScoped(name)
		return execution == s.execution
	default:
		return true
	}
}

// MatchMessage reports whether s may select the dead letter of a message in the queue with the given full name.
func (s *Selector) MatchMessage(id protocol.MessageID, queue string) bool {
	return (s.ids == nil || slices.Contains(s.ids[id], "") || slices.Contains(s.ids[id], queue)) && s.MatchQueue(queue)
}

// MatchError reports whether an error contains the selected text.
func (s *Selector) MatchError(text string) bool {
	return s.errorText == "" || strings.Contains(strings.ToLower(text), s.errorText)
}

// MatchMetadata reports whether l satisfies every condition that does not need its history, headers
// or payload.
func (s *Selector) MatchMetadata(l *protocol.DeadLetter) bool {
	if s.ids != nil {
		if id, err := uuid.Parse(l.MessageID); err != nil || !s.MatchMessage(id, l.Queue) {
			return false
		}
	}
	at := nanoseconds(l.LastFailure)
	return s.since <= at && at < s.until && s.MatchQueue(l.Queue) && s.MatchError(l.Error) &&
		(s.cause == 0 || s.cause.String() == l.Cause)
}

// MatchContent reports whether a message satisfies the labels, the search text and the filter. If the payload
// is not JSON, the filter can still test the headers, and its root "input" is absent.
func (s *Selector) MatchContent(headers map[string][]string, payload []byte) bool {
	if s.labels != "" && !protocol.IncludesLabels(strings.Join(headers[protocol.HeaderLabels], "&"), s.labels) {
		return false
	}
	if s.search.text != "" && !s.search.isIn(payload) && !anyValueContains(headers, s.search.text) {
		return false
	}
	if s.filter.MatchesAll() {
		return true
	}
	b, _ := documents.Get().(*documentBuilder)
	defer documents.Put(b)
	return s.filter.Match(b.build(headers, payload))
}

func anyValueContains(headers map[string][]string, text string) bool {
	for _, values := range headers {
		for _, v := range values {
			if strings.Contains(v, text) {
				return true
			}
		}
	}
	return false
}

// documentBuilder holds the buffers for evaluating a filter on one message at a time.
type documentBuilder struct {
	document filter.Document
	raw      []byte
}

var documents = sync.Pool{New: func() any { return &documentBuilder{} }}

func (b *documentBuilder) build(headers map[string][]string, payload []byte) *filter.Document {
	first := make(map[string]string, len(headers))
	for name, values := range headers {
		if len(values) > 0 {
			first[strings.ToLower(name)] = values[0]
		}
	}
	encoded, _ := json.Marshal(first) //nolint:errchkjson // a map of strings always encodes
	b.raw = append(append(append(b.raw[:0], `{"metadata":{"headers":`...), encoded...), '}')
	// Validating the payload on its own keeps it from adding roots to the document.
	if b.document.Input(payload).IsJSON() {
		b.raw = append(append(b.raw, `,"input":`...), filter.TrimMark(payload)...)
	}
	b.raw = append(b.raw, '}')
	return b.document.Roots(b.raw)
}

// TaskActor returns the actor that a task records in the history of the messages that it redrives.
// Selector.MatchHistory recognizes it.
func TaskActor(actor, taskID string) string {
	return strings.TrimSpace(actor + " (task " + taskID + ")")
}

// NeedsHistory reports whether s tests the history of a message. Only a message that has been redriven
// can then match.
func (s *Selector) NeedsHistory() bool { return s.taskActor != "" }

// MatchHistory reports whether the selected task, if any, was the last to redrive a message. It is false
// if so many attempts followed that redrive that the history has dropped it.
func (s *Selector) MatchHistory(m *message.Message, meta *message.Meta) bool {
	if !s.NeedsHistory() {
		return true
	}
	events, _ := message.HistoryOf(m, meta)
	for _, e := range slices.Backward(events) {
		if e.Kind == message.EventRedriven {
			return strings.HasSuffix(e.Actor, s.taskActor)
		}
	}
	return false
}
