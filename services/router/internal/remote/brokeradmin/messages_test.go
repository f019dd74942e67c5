package brokeradmin

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"testing"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/internal/remote/brokerpool"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
)

var errDown = protocol.Errorf(protocol.CodeUnavailable, "broker is down")

// fakeRemote stores dead letters and delayed messages by queue.
type fakeRemote struct {
	broker.Remote

	down          bool
	opErr         error // returned by operations after they have been applied
	perVisit      int   // if not 0, the number of dead letters after which a visit has spent its budget
	dead, delayed map[string][]driver.StoredMessage
}

func (*fakeRemote) Open(context.Context) error                              { return nil }
func (*fakeRemote) SameBroker(context.Context, driver.Driver) (bool, error) { return false, nil }
func (*fakeRemote) Info() driver.Info {
	return driver.Info{Capabilities: driver.Capabilities{DeadLetters: true, Delay: driver.DelayExact}, SeparateTopicStorage: true}
}

func (r *fakeRemote) Health() driver.Health {
	if r.down {
		return driver.Health{QueryErr: errDown}
	}
	return driver.Health{}
}

func (r *fakeRemote) Depth(_ context.Context, queue string, _ []int64) (driver.Depth, error) {
	return driver.Depth{Dead: int64(len(r.dead[queue])), Delayed: int64(len(r.delayed[queue]))}, nil
}

// VisitDeadLetters does not remove dead letters. Pages require them to be sorted.
func (r *fakeRemote) VisitDeadLetters(_ context.Context, queue string, v driver.Visit) (result driver.VisitResult, err error) {
	if v.Page != nil {
		result.Next = v.Page.After
	}
	visited := 0
	for _, m := range r.dead[queue] {
		m.Position = driver.Position{FailedAt: m.Meta.LastFailure, ID: m.Message.ID, Kept: 1}
		if v.Page != nil && cmp.Or(m.Position.Compare(v.Page.After), 1-v.Page.After.Kept) <= 0 || v.ID != (protocol.MessageID{}) && v.ID != m.Message.ID {
			continue
		}
		if result.More = r.perVisit > 0 && visited == r.perVisit; result.More {
			return result, nil
		}
		visited++
		m.Meta.Queue = queue
		switch v.Decide(&m) {
		case driver.Keep:
		case driver.Stop:
			result.More = true
			return result, nil
		default:
			result.Changed++
		}
		result.Next = m.Position
	}
	return result, r.opErr
}

func (r *fakeRemote) PurgeDelayed(_ context.Context, queue string, _ []int64, _ func(driver.CopyID)) (int64, error) {
	return int64(len(r.delayed[queue])), r.opErr
}

// adminOp records the arguments of one call of the function that BeginAdminOp returns.
type adminOp struct {
	counter   ledger.Counter
	n         int64
	uncertain bool
}

// fakeShard serves fixed queues. Its methods return err.
type fakeShard struct {
	err        error
	queues     []brokerpool.Queue
	ops        []adminOp
	abandonErr error
	admitErr   error
	blocker    protocol.MessageID
}

func (s *fakeShard) IsBlocker(_ context.Context, _ string, id protocol.MessageID) (bool, error) {
	return id == s.blocker, s.err
}

func (s *fakeShard) Abandon(context.Context, string) error              { return s.abandonErr }
func (s *fakeShard) AdmitRedrive(context.Context, string) error         { return s.admitErr }
func (*fakeShard) Untrim(context.Context, string, string) error         { return nil }
func (*fakeShard) Redriven(string, map[protocol.MessageID]uint32, bool) {}
func (*fakeShard) RecheckBlocks(string, bool, ...protocol.MessageID)    {}
func (*fakeShard) Name() string                                         { return "router-00" }
func (s *fakeShard) BrokerWithoutDLQ(context.Context, string, string) (*brokerpool.Broker, error) {
	return nil, s.err
}
func (s *fakeShard) Histories(context.Context, protocol.MessageID) ([]wire.History, error) {
	return nil, s.err
}
func (s *fakeShard) RemoteQueues(_ context.Context, match func(string) bool) ([]brokerpool.Queue, error) {
	return slices.DeleteFunc(slices.Clone(s.queues), func(q brokerpool.Queue) bool { return !match(q.QueueName) }), s.err
}

func (s *fakeShard) BeginAdminOp(string) func(ledger.Counter, int64, bool) {
	return func(counter ledger.Counter, n int64, uncertain bool) {
		s.ops = append(s.ops, adminOp{counter, n, uncertain})
	}
}

// fixture has a shard with the queues a and b on the draining broker named "up", and the queue c on
// the unreachable broker named "down".
type fixture struct {
	*Messages

	up    *fakeRemote
	shard *fakeShard
}

func newFixture(t *testing.T) *fixture {
	t.Helper()
	f := &fixture{shard: new(fakeShard), up: &fakeRemote{
		dead:    map[string][]driver.StoredMessage{"a": {stored(1, 30), stored(2, 10)}, "b": {stored(3, 20)}},
		delayed: map[string][]driver.StoredMessage{"a": {stored(4, 30)}, "b": {stored(5, 10), stored(6, 40)}},
	}}
	remotes := map[string]*fakeRemote{"up": f.up, "down": {down: true}}
	pool := brokerpool.New(brokerpool.Options{
		OnChange:  func(*brokerpool.Placement) {},
		NewBroker: func(b wire.PlacedBroker, _ *slog.Logger) (broker.Remote, error) { return remotes[b.ID], nil },
	})
	brokers := []wire.PlacedBroker{{ID: "up", Name: "up", State: wire.BrokerDraining}, {ID: "down", Name: "down", State: wire.BrokerActive}}
	if err := pool.Open(t.Context(), wire.Placement{Adapter: "builtin", Brokers: brokers}); err != nil {
		t.Fatal(err)
	}
	up, down := pool.Current().Connected[0], pool.Current().Connected[1]
	f.shard.queues = []brokerpool.Queue{{Broker: down, QueueName: "c"}, {Broker: up, QueueName: "a"}, {Broker: up, QueueName: "b"}}
	f.Messages = &Messages{Shard: f.shard, Brokers: pool, Conn: new(shardtest.Conn)}
	return f
}

// stored returns a message that failed and is due at the given time.
func stored(number byte, at int64) driver.StoredMessage {
	return driver.StoredMessage{Message: &message.Message{ID: protocol.MessageID{number}}, Meta: message.Meta{LastFailure: at, Due: at}}
}

func idOf(number byte) string { return protocol.MessageID{number}.String() }

func TestSearchDirect_MergesQueuesInTheirOwnOrder(t *testing.T) {
	f := newFixture(t)
	q := wire.DLQSearchRequest{Limit: 10}
	for _, want := range [][]string{{idOf(3), idOf(1), idOf(2)}, {idOf(1), idOf(2)}} {
		page, err := f.searchDirect(t.Context(), q)
		var got []string
		for _, d := range page.DeadLetters {
			got = append(got, d.MessageID)
		}
		if err != nil || q.After == "" && page.Total != 3 || !slices.Equal(got, want) || len(page.UnavailableBrokers) != 1 {
			t.Fatalf("after %q: got %v of %d, unavailable %q and %v, want %v of 3 and one unavailable broker", q.After, got, page.Total, page.UnavailableBrokers, err, want)
		}
		q.After = page.Cursors[0]
	}
}

func TestSearchDirect_CachedLookupSearchesOnlyKnownLocations(t *testing.T) {
	f := newFixture(t)
	for i, step := range []struct {
		cachedOnly bool
		want       int
	}{{true, 0}, {false, 1}, {true, 1}} {
		page, err := f.searchDirect(t.Context(), wire.DLQSearchRequest{Selector: wire.DLQSelector{MessageIDs: []string{idOf(3)}}, Limit: 1, Recent: step.cachedOnly})
		if err != nil || len(page.DeadLetters) != step.want {
			t.Errorf("step %d: got %d dead letters and %v, want %d", i, len(page.DeadLetters), err, step.want)
		}
	}
}

func TestSearchDirect_TruncatesOversizedPayload(t *testing.T) {
	f := newFixture(t)
	f.up.dead["b"][0].Message.Body = make([]byte, 1<<20)
	page, err := f.searchDirect(t.Context(), wire.DLQSearchRequest{Selector: wire.DLQSelector{Queue: "b"}, Limit: 1, Full: true})
	if err != nil {
		t.Fatal(err)
	}
	if d := page.DeadLetters[0]; !d.Truncated || len(d.Payload) != 384<<10 {
		t.Errorf("got %d bytes, truncated = %t, want 384 KiB, truncated", len(d.Payload), d.Truncated)
	}
}

func TestApplyOp_CountsMessagesThatLeaveTheQueue(t *testing.T) {
	failure := errors.New("channel closed")
	for _, c := range []struct {
		action string
		err    error
		want   adminOp
	}{
		{opRedrive, nil, adminOp{ledger.Redriven, 1, false}},
		{opRedrive, failure, adminOp{ledger.Redriven, 1, false}},
		{opDiscard, nil, adminOp{ledger.Discarded, 1, false}},
		{opDiscard, failure, adminOp{ledger.Discarded, 1, true}},
		{shardhost.OpCancel, nil, adminOp{ledger.Discarded, 2, false}},
		{shardhost.OpCancel, failure, adminOp{ledger.Discarded, 2, true}},
	} {
		f := newFixture(t)
		f.up.opErr = c.err
		var err error
		if c.action == opRedrive || c.action == opDiscard {
			_, err = (&Triage{Messages: f.Messages}).Apply(t.Context(), wire.DLQApplyRequest{Action: c.action, Selector: wire.DLQSelector{Queue: "b"}, Limit: 1})
		} else {
			_, err = f.PurgeDelayed(t.Context(), wire.QueuesRequest{Queue: "b"})
		}
		if !errors.Is(err, c.err) || !slices.Equal(f.shard.ops, []adminOp{c.want}) {
			t.Errorf("%s: got %v and %v, want %v and %v", c.action, f.shard.ops, err, c.want, c.err)
		}
	}
}

func TestCountDelayed_ReportsUnavailableBroker(t *testing.T) {
	got, err := newFixture(t).CountDelayed(t.Context(), wire.QueuesRequest{})
	if err != nil || got.Count != 3 || got.Unpurgeable != 0 || len(got.UnavailableBrokers) != 1 {
		t.Errorf("got %+v and %v, want 3 messages and one unavailable broker", got, err)
	}
}

func TestHistory_ReportsQueuesThatCannotBeSearched(t *testing.T) {
	f := newFixture(t)
	for number, want := range map[byte]int{3: 1, 4: 0} { // a dead letter and a delayed message
		got, err := f.History(t.Context(), wire.HistoryRequest{MessageID: idOf(number)})
		if err != nil || len(got.Histories) != want || len(got.UncheckedQueues) != len(f.up.delayed) || len(got.UnavailableBrokers) != 1 {
			t.Errorf("got %+v and %v, want %d histories, the queues with delayed messages and one unavailable broker", got, err, want)
		}
	}
}

func (*fakeShard) Discarded(string, []protocol.MessageID) {}
func (*fakeShard) SkippedItems(context.Context, string, []shardhost.ItemRef) ([]protocol.MessageID, error) {
	return nil, nil
}

func (*fakeShard) IsRecorded(context.Context, string, *message.Message) bool { return false }

func (*fakeShard) RemoveFromBroker(_ context.Context, _ string, remove func() (int64, error)) error {
	_, err := remove()
	return err
}
