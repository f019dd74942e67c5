package message_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/storage/pbwire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// attempts returns a history with one event for each attempt from first to last.
func attempts(first, last uint32) []byte {
	var meta message.Meta
	for n := first; n <= last; n++ {
		meta.AddEvent(message.Event{Attempt: n})
	}
	return meta.History
}

func TestAddEvent_RoundTripsAndTruncatesError(t *testing.T) {
	want := message.Event{
		Kind: message.EventDeadLettered, At: -1, Generation: 2, Attempt: 3, Outcome: protocol.Failed, Duration: 4, Worker: "w", WorkerID: "id",
		Subscription: "s", Error: strings.Repeat("e", message.MaxEventError+1), Due: 5, Reason: protocol.ReasonFailed, Actor: "a", Trace: []byte{0, 1},
	}
	var meta message.Meta
	meta.AddEvent(want)
	want.Error = want.Error[1:]
	got, _ := message.HistoryOf(&message.Message{}, &meta)
	if diff := cmp.Diff([]message.Event{want}, got); diff != "" {
		t.Errorf("diff (-want +got):\n%s", diff)
	}
}

// The copies of a topic message in different queues initially share one History slice.
func TestAddEvent_DoesNotModifySharedHistory(t *testing.T) {
	a := message.Meta{History: slices.Grow(attempts(1, 1), 100)}
	b := a
	a.AddEvent(message.Event{Attempt: 2})
	b.AddEvent(message.Event{Attempt: 3})
	if got, _ := message.LastEvent(&message.Message{}, &a); got.Attempt != 2 {
		t.Errorf("got attempt %d, want 2", got.Attempt)
	}
}

func TestHistoryOf_KeepsNewestEvents(t *testing.T) {
	const limit = message.MaxEvents
	for _, c := range []struct{ earlier, total uint32 }{{0, 1}, {1, 1}, {1, limit}, {1, limit + 1}, {0, limit + 5}, {limit + 3, 3 * limit}} {
		m, meta := &message.Message{History: attempts(1, c.earlier)}, &message.Meta{History: attempts(c.earlier+1, c.total)}
		events, omitted := message.HistoryOf(m, meta)
		kept := min(c.total, limit)
		if len(events) != int(kept) || omitted != uint64(c.total-kept) || events[0].Attempt != c.total-kept+1 {
			t.Errorf("%+v: got %d events and %d omitted, want the newest %d and %d omitted", c, len(events), omitted, kept, c.total-kept)
		}
		if last, ok := message.LastEvent(m, meta); !ok || last.Attempt != c.total {
			t.Errorf("%+v: got last attempt %d, want %d", c, last.Attempt, c.total)
		}
	}
}

func TestHistoryOf_SkipsMalformedEvent(t *testing.T) {
	m := &message.Message{History: pbwire.AppendString(attempts(1, 1), 1, "\x08")}
	if events, _ := message.HistoryOf(m, &message.Meta{}); len(events) != 1 {
		t.Errorf("got %+v, want one event", events)
	}
	for _, m := range []*message.Message{m, {}} {
		if got, ok := message.LastEvent(m, &message.Meta{}); ok {
			t.Errorf("LastEvent of %x: got %+v, want none", m.History, got)
		}
	}
}
