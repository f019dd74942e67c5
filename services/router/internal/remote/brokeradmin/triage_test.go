package brokeradmin

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/ops/triage"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

// newTriage returns a source whose queues a and b have the messages 1 to 8, of which 4 is in both. It
// has no queue on the unreachable broker.
func newTriage(t *testing.T) (*fixture, *Triage) {
	t.Helper()
	f := newFixture(t)
	f.shard.queues = f.shard.queues[1:]
	f.up.dead = map[string][]driver.StoredMessage{
		"a": {stored(1, 1), stored(4, 4), stored(5, 5), stored(6, 6), stored(8, 8)},
		"b": {stored(2, 2), stored(3, 3), stored(4, 4), stored(7, 7)},
	}
	return f, &Triage{Messages: f.Messages}
}

func TestSearch_ReturnsEachDeadLetterOnceForAnyPageSize(t *testing.T) {
	for unordered, want := range map[bool]string{false: "[a1 b2 b3 a4 b4 a5 a6 b7 a8]", true: "[a1 a4 a5 a6 a8 b2 b3 b4 b7]"} {
		for i := range 4 * 4 * 2 {
			limit, perVisit, useFirst := 1+i%4*3, i/4%4, i >= 16
			f, source := newTriage(t)
			f.up.perVisit = perVisit
			var got []string
			for q, more := (wire.DLQSearchRequest{Limit: limit, Unordered: unordered}), true; more; more = q.After != "" {
				page, err := source.Search(t.Context(), q)
				if err != nil || len(page.DeadLetters) > limit || len(got) > 9 {
					t.Fatalf("got %+v and %v after %v, want at most %d dead letters", page, err, got, limit)
				}
				if q.After = page.Next; useFirst && len(page.DeadLetters) > 1 { // as a merge with another source does
					page.DeadLetters, q.After = page.DeadLetters[:1], page.Cursors[0]
				}
				for _, l := range page.DeadLetters {
					got = append(got, fmt.Sprint(l.Queue, l.LastFailure.UnixNano()))
				}
			}
			if fmt.Sprint(got) != want {
				t.Errorf("limit %d, %d per visit, first only = %v: got %v, want %s", limit, perVisit, useFirst, got, want)
			}
		}
	}
}

func TestTriage_ReportsUnavailableBroker(t *testing.T) {
	f := newFixture(t)
	source := &Triage{Messages: f.Messages}
	page, err := source.Search(t.Context(), wire.DLQSearchRequest{Limit: 10})
	if err != nil || len(page.DeadLetters) != 3 || len(page.UnavailableBrokers) != 1 {
		t.Errorf("Search: got %+v and %v, want 3 dead letters and one unavailable broker", page, err)
	}
	causes, err := source.Causes(t.Context(), wire.DLQCausesRequest{Limit: 10})
	if err != nil || causes.Total != 3 || len(causes.UnavailableBrokers) != 1 {
		t.Errorf("Causes: got %+v and %v, want 3 dead letters and one unavailable broker", causes, err)
	}
	f.shard.queues[0].QueueName = "a2" // between the queues of the available broker
	q := wire.DLQApplyRequest{Action: triage.Discard, Limit: 10}
	for i, want := range []struct{ count, unavailable int }{{2, 0}, {0, 1}, {1, 0}} {
		reply, err := source.Apply(t.Context(), q)
		if err != nil || int(reply.Count) != want.count || len(reply.UnavailableBrokers) != want.unavailable || (reply.Next == "") != (i == 2) {
			t.Errorf("Apply, batch %d: got %+v and %v, want %+v", i, reply, err, want)
		}
		q.After = reply.Next
	}
}

func TestApply_ReportsUncertainBatchAsTimeout(t *testing.T) {
	f, source := newTriage(t)
	f.up.opErr = errDown
	_, err := source.Apply(t.Context(), wire.DLQApplyRequest{Action: triage.Discard, Limit: 10})
	if want := []adminOp{{ledger.Discarded, 5, true}}; protocol.CodeOf(err) != protocol.CodeTimeout || !slices.Equal(f.shard.ops, want) {
		t.Errorf("got %v and %v, want TIMEOUT and %v", err, f.shard.ops, want)
	}
}

func TestApply_DiscardsNothingUnlessAbandonIsStored(t *testing.T) {
	f, source := newTriage(t)
	f.shard.abandonErr = errDown
	if got, err := source.Apply(t.Context(), wire.DLQApplyRequest{Action: triage.Discard, Limit: 10}); err == nil || got.Count != 0 {
		t.Errorf("got %+v and %v, want an error and no discard", got, err)
	}
}

func TestApply_RefusesRedriveThatNeedsRoomInFullMesh(t *testing.T) {
	const subscriber = "t::observer:o"
	for name, c := range map[string]struct {
		queue string
		fifo  *triage.FIFOQueue
		code  protocol.Code
		count int64
	}{
		"FIFO subscriber":       {subscriber, &triage.FIFOQueue{}, protocol.CodeQuotaExceeded, 0},
		"concurrent subscriber": {subscriber, nil, "", 1},
		"FIFO queue":            {"a", &triage.FIFOQueue{}, "", 1},
	} {
		f, source := newTriage(t)
		f.shard.admitErr = protocol.Errorf(protocol.CodeQuotaExceeded, "full")
		f.shard.queues[0].QueueName, f.shard.queues[0].FIFO = c.queue, c.fifo
		f.up.dead = map[string][]driver.StoredMessage{c.queue: {stored(1, 1)}}
		got, err := source.Apply(t.Context(), wire.DLQApplyRequest{Action: triage.Redrive, Limit: 10})
		if protocol.CodeOf(err) != c.code || got.Count != c.count {
			t.Errorf("%s: got %+v and %v, want the count %d and the code %q", name, got, err, c.count, c.code)
		}
	}
}

func TestApply_StopsRedriveAtMessageTooLargeToWaitInMesh(t *testing.T) {
	const subscriber = "t::observer:o"
	large := stored(2, 2)
	large.Message.Body = make([]byte, 1<<20)
	for name, c := range map[string]struct {
		queue    string
		blocker  protocol.MessageID
		code     protocol.Code
		redriven int64
	}{
		"FIFO subscriber": {queue: subscriber, code: protocol.CodePayloadTooLarge, redriven: 1},
		"blocked group":   {queue: subscriber, blocker: large.Message.ID, redriven: 3},
		"FIFO queue":      {queue: "a", redriven: 3},
	} {
		f, source := newTriage(t)
		f.shard.queues[0].QueueName, f.shard.queues[0].FIFO, f.shard.blocker = c.queue, &triage.FIFOQueue{}, c.blocker
		f.up.dead = map[string][]driver.StoredMessage{c.queue: {stored(1, 1), large, stored(3, 3)}}
		q := wire.DLQApplyRequest{Action: triage.Redrive, Limit: 10}
		first, err := source.Apply(t.Context(), q)
		if err != nil || first.Count != c.redriven {
			t.Fatalf("%s: got %+v and %v, want %d redriven", name, first, err, c.redriven)
		}
		if q.After = first.Next; q.After != "" {
			_, err = source.Apply(t.Context(), q)
		}
		if protocol.CodeOf(err) != c.code {
			t.Errorf("%s: got %v from the next batch, want the code %q", name, err, c.code)
		}
	}
}

func TestTriage_RejectsInvalidCursor(t *testing.T) {
	_, source := newTriage(t)
	if _, err := source.Causes(t.Context(), wire.DLQCausesRequest{After: "1 2"}); protocol.CodeOf(err) != protocol.CodeInvalidArgs {
		t.Errorf("got %v, want INVALID_ARGS", err)
	}
}

func TestApply_ReachesUndatedDeadLettersOnlyWithoutTimeRange(t *testing.T) {
	for want, selector := range map[int64]wire.DLQSelector{1: {Until: time.Unix(0, 9)}, 2: {}} {
		f, source := newTriage(t)
		f.up.dead = map[string][]driver.StoredMessage{"a": {stored(1, 0), stored(2, 2), stored(5, 5)}}
		got, err := source.Apply(t.Context(), wire.DLQApplyRequest{Action: triage.Discard, Selector: selector, Limit: 10, FailedBefore: time.Unix(0, 5)})
		if err != nil || got.Count != want {
			t.Errorf("%+v: got %+v and %v, want %d discarded", selector, got, err, want)
		}
	}
}
