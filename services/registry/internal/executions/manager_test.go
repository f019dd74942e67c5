package executions

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/storage/kvdoc"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/registry/internal/kv"
	"github.com/waybill-mq/waybill/services/registry/internal/registrytest"
)

func TestMain(m *testing.M) { meshtest.Main(m) }

// fakeMesh is a fake of both the Shards and Subscriptions interfaces that records the calls.
type fakeMesh struct {
	calls   []string
	last    wire.CloseRequest
	replies []wire.CloseReply // consumed in order; an empty reply follows the last
	err     error
	fence   wire.CloseRequest // close requests of this closing are refused
	during  func()            // runs once, during the next broadcast
}

func (f *fakeMesh) Broadcast(_ context.Context, q wire.CloseRequest) (r wire.CloseReply, err error) {
	call := string(q.State)
	if q.Delete {
		call = "delete"
	}
	f.calls, f.last = append(f.calls, call), q
	if during := f.during; during != nil {
		f.during = nil
		during()
	}
	if q.State != wire.ExecutionOpen && q.ClosedAt == f.fence.ClosedAt && q.FailedReopens <= f.fence.FailedReopens {
		return r, protocol.Errorf(protocol.CodeConflict, "fenced")
	}
	if len(f.replies) > 0 {
		r, f.replies = f.replies[0], f.replies[1:]
	}
	return r, f.err
}

func (f *fakeMesh) SuspendExecution(context.Context, string) error {
	f.calls = append(f.calls, "suspend")
	return nil
}

func (f *fakeMesh) ResumeExecution(context.Context, string) error {
	f.calls = append(f.calls, "resume")
	return nil
}

func (f *fakeMesh) DeleteQueueOptions(context.Context, string, time.Time) error {
	f.calls = append(f.calls, "delete options")
	return nil
}

func (*fakeMesh) SubscribedExecutions() map[string]bool { return nil }

func newManager(t *testing.T) (*Manager, *fakeMesh) {
	t.Helper()
	env, fake := registrytest.New(t), &fakeMesh{}
	return New(Options{Bucket: env.Bucket, Shards: fake, Subscriptions: fake, Tombstone: time.Hour, Logger: env.Logger}), fake
}

func mustClose(t *testing.T, m *Manager, id string, purge bool) wire.Execution {
	t.Helper()
	e, err := m.Close(t.Context(), wire.ExecutionCloseRequest{Execution: id, Purge: purge})
	registrytest.NoError(t, err)
	return e
}

const (
	open   = string(wire.ExecutionOpen)
	closed = string(wire.ExecutionClosed)
)

func TestClose_DeletesEmptyExecution(t *testing.T) {
	m, fake := newManager(t)
	fake.replies = []wire.CloseReply{{}, {}, {}, {Queues: 1}}
	registrytest.Equal(t, "state", mustClose(t, m, "e", false).State, wire.ExecutionDeleted)
	registrytest.Equal(t, "calls", fake.calls, []string{closed, closed, closed, "suspend", "delete", "delete"})
	registrytest.Equal(t, "finalized", m.closed.all()[0].Finalized, true)
}

func TestClose_KeepsExecutionThatMayHoldMessages(t *testing.T) {
	m, fake := newManager(t)
	for id, replies := range map[string][]wire.CloseReply{
		"live":         {{Live: 1}},
		"first-round":  {{}, {Live: 1}},
		"second-round": {{}, {}, {Live: 1}},
		"handover":     {{}, {Arrived: 1}, {Arrived: 2}},
		"failover":     {{}, {Epoch: 1}, {Epoch: 2}},
	} {
		fake.replies = replies
		got := mustClose(t, m, id, false)
		registrytest.Equal(t, "state of "+id, got.State, wire.ExecutionClosed)
		registrytest.Equal(t, "remaining messages of "+id, got.Remaining, replies[0].Live)
	}
}

func TestClose_PurgeWaitsUnlessBrokerIsUnavailable(t *testing.T) {
	m, fake := newManager(t)
	fake.replies = []wire.CloseReply{{Live: 2}, {Live: 1}}
	registrytest.Equal(t, "state", mustClose(t, m, "drained", true).State, wire.ExecutionDeleted)
	fake.replies = []wire.CloseReply{{Live: 2, PartialReason: "broker is down"}}
	if got := mustClose(t, m, "partial", true); got.State != wire.ExecutionPurged || got.PartialReason != "broker is down" {
		t.Errorf("got %+v, want a purged execution with the partial reason", got)
	}
}

func TestClose_UndoesBroadcastAfterConcurrentReopen(t *testing.T) {
	m, fake := newManager(t)
	fake.during = func() { registrytest.NoError(t, m.bucket.Purge(t.Context(), executionKey+"e")) } // as another registry does
	_, err := m.Close(t.Context(), wire.ExecutionCloseRequest{Execution: "e"})
	registrytest.WantError(t, err, protocol.CodeConflict, "reopened")
	registrytest.Equal(t, "calls", fake.calls, []string{closed, open, "resume"})
}

// Shards of an earlier version have no fences, and may have applied the request that others refused.
func TestClose_UndoesBroadcastThatFenceRefused(t *testing.T) {
	m, fake := newManager(t)
	fake.during = func() {
		fake.fence = fake.last
		registrytest.NoError(t, m.bucket.Purge(t.Context(), executionKey+"e"))
	}
	_, err := m.Close(t.Context(), wire.ExecutionCloseRequest{Execution: "e"})
	registrytest.WantError(t, err, protocol.CodeConflict, "reopened")
	registrytest.Equal(t, "calls", fake.calls, []string{closed, open, "resume"})
	registrytest.Equal(t, "state after closing again", mustClose(t, m, "e", false).State, wire.ExecutionDeleted)
}

func TestClose_ReportsFenceIfClosedAgain(t *testing.T) {
	m, fake := newManager(t)
	fake.during = func() { fake.fence = fake.last }
	_, err := m.Close(t.Context(), wire.ExecutionCloseRequest{Execution: "e"})
	registrytest.WantError(t, err, protocol.CodeConflict, "fenced")
	registrytest.Equal(t, "calls", fake.calls, []string{closed})
}

func TestReopen_SendsFence(t *testing.T) {
	m, fake := newManager(t)
	mustClose(t, m, "e", true)
	closed := fake.last
	_, err := m.Reopen(t.Context(), wire.ExecutionReopenRequest{Execution: "e"})
	registrytest.NoError(t, err)
	if got := fake.last; got.ClosedAt != closed.ClosedAt || got.Until <= time.Now().UnixNano() {
		t.Errorf("got %+v, want a fence for %+v", got, closed)
	}
}

func TestReopen_RestoresRecordIfShardsFail(t *testing.T) {
	m, fake := newManager(t)
	reopen := func() error {
		_, err := m.Reopen(t.Context(), wire.ExecutionReopenRequest{Execution: "e"})
		return err
	}
	mustClose(t, m, "e", false)
	fake.calls, fake.err = nil, protocol.Errorf(protocol.CodeUnavailable, "no owner")
	registrytest.WantError(t, reopen(), protocol.CodeUnavailable, "no owner")
	fake.err = nil
	registrytest.NoError(t, reopen())
	registrytest.Equal(t, "calls", fake.calls, []string{open, open, "resume"})
	registrytest.WantError(t, reopen(), protocol.CodeNotFound, "not closed")
}

// The shards that did reopen have a fence, and may have confirmed new messages.
func TestReopen_ClosesAnewWithoutPurgeIfShardsFail(t *testing.T) {
	m, fake := newManager(t)
	fake.replies = []wire.CloseReply{{Live: 1, PartialReason: "broker is down"}}
	mustClose(t, m, "e", true)
	fake.fence, fake.err = fake.last, protocol.Errorf(protocol.CodeUnavailable, "no owner")
	_, err := m.Reopen(t.Context(), wire.ExecutionReopenRequest{Execution: "e"})
	registrytest.WantError(t, err, protocol.CodeUnavailable, "no owner")
	fake.calls, fake.err, fake.replies = nil, nil, []wire.CloseReply{{Live: 1}}
	registrytest.NoError(t, m.checkClosed(t.Context(), m.closed.all()[0], nil))
	registrytest.Equal(t, "calls", fake.calls, []string{closed})
}

// A shard that missed the failed reopenings has no fence against the original purge yet.
func TestReopen_FencesOriginalPurgeAfterFailedReopenings(t *testing.T) {
	m, fake := newManager(t)
	fake.replies = []wire.CloseReply{{Live: 1, PartialReason: "broker is down"}}
	mustClose(t, m, "e", true)
	purge := fake.last
	for range 2 {
		fake.err = protocol.Errorf(protocol.CodeUnavailable, "no owner")
		_, err := m.Reopen(t.Context(), wire.ExecutionReopenRequest{Execution: "e"})
		registrytest.WantError(t, err, protocol.CodeUnavailable, "no owner")
		fake.fence, fake.err = fake.last, nil
		registrytest.Equal(t, "state", mustClose(t, m, "e", false).State, wire.ExecutionDeleted)
	}
	_, err := m.Reopen(t.Context(), wire.ExecutionReopenRequest{Execution: "e"})
	registrytest.NoError(t, err)
	if got := fake.last; got.ClosedAt != purge.ClosedAt || got.FailedReopens != 2 || got.Until == 0 {
		t.Errorf("got %+v, want a fence for %+v and two failed reopenings", got, purge)
	}
}

func TestReopen_KeepsConcurrentCloseIfShardsFail(t *testing.T) {
	m, fake := newManager(t)
	mustClose(t, m, "e", false)
	fake.calls, fake.err = nil, protocol.Errorf(protocol.CodeUnavailable, "no owner")
	fake.during = func() { // as another registry does
		_, err := m.recordClose(t.Context(), wire.ExecutionCloseRequest{Execution: "e", Purge: true})
		registrytest.NoError(t, err)
	}
	_, err := m.Reopen(t.Context(), wire.ExecutionReopenRequest{Execution: "e"})
	registrytest.WantError(t, err, protocol.CodeUnavailable, "no owner")
	registrytest.Equal(t, "calls", fake.calls, []string{open})
	stored, err := m.read(t.Context(), "e")
	registrytest.NoError(t, err)
	registrytest.Equal(t, "stored state", stored.State, wire.ExecutionPurged)
}

func TestRetryOnConflict_PausesAndGivesUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start, calls := time.Now(), 0
		registrytest.NoError(t, retryOnConflict(t.Context(), "e", func() error {
			calls++
			if calls < 3 {
				return kvdoc.ErrConflict
			}
			return nil
		}))
		registrytest.Equal(t, "time for two conflicts", time.Since(start), 2*pollInterval)
		start = time.Now()
		err := retryOnConflict(t.Context(), "e", func() error { return kvdoc.ErrConflict })
		registrytest.WantError(t, err, protocol.CodeUnavailable, "quorum")
		registrytest.Equal(t, "time until the error", time.Since(start), closeTimeout)
	})
}

// A registry's watch can miss a reopening, because the delete marker is purged at once. Acting on
// the cached record would drop the messages and subscriptions of an open execution.
func TestFinalizer_IgnoresStaleRecord(t *testing.T) {
	for name, replies := range map[string][]wire.CloseReply{
		"purged":  {{Live: 1, PartialReason: "broker is down"}},
		"deleted": nil,
	} {
		t.Run(name, func(t *testing.T) {
			m, fake := newManager(t)
			fake.replies = replies
			mustClose(t, m, "e", true)
			registrytest.NoError(t, m.bucket.Purge(t.Context(), executionKey+"e"))
			fake.calls = nil
			registrytest.NoError(t, m.checkClosed(t.Context(), m.closed.all()[0], map[string]bool{"e": true}))
			registrytest.Equal(t, "calls", fake.calls, nil)
			registrytest.Equal(t, "cached records", len(m.closed.all()), 0)
		})
	}
}

func TestFinalizer_KeepsNewerRecordOfExpiredExecution(t *testing.T) {
	m, fake := newManager(t)
	m.tombstone = 0
	mustClose(t, m, "e", false)
	expired := m.closed.all()[0]
	again := &executionDoc{Execution: wire.Execution{Execution: "e", State: wire.ExecutionClosed}}
	revision, err := m.bucket.Put(t.Context(), executionKey+"e", again, expired.revision) // as another registry does
	registrytest.NoError(t, err)
	fake.calls = nil
	registrytest.NoError(t, m.checkClosed(t.Context(), expired, nil))
	registrytest.Equal(t, "calls", fake.calls, nil)
	stored, err := m.bucket.Get(t.Context(), executionKey+"e", &executionDoc{})
	registrytest.NoError(t, err)
	registrytest.Equal(t, "stored revision", stored, revision)
}

// A worker can store queue options for a deleted execution and leave before the next check.
func TestFinalizer_DeletesQueueOptionsOfExpiredExecution(t *testing.T) {
	m, fake := newManager(t)
	m.tombstone = 0
	mustClose(t, m, "e", false)
	fake.calls = nil
	registrytest.NoError(t, m.checkClosed(t.Context(), m.closed.all()[0], nil))
	registrytest.Equal(t, "calls", fake.calls, []string{"delete options", open, "resume"})
}

func TestFinalizer_RepeatsExpiryIfShardsFail(t *testing.T) {
	m, fake := newManager(t)
	m.tombstone = 0
	mustClose(t, m, "e", false)
	fake.err = protocol.Errorf(protocol.CodeUnavailable, "no owner")
	registrytest.WantError(t, m.checkClosed(t.Context(), m.closed.all()[0], nil), protocol.CodeUnavailable, "no owner")
	fake.calls, fake.err = nil, nil
	registrytest.NoError(t, m.checkClosed(t.Context(), m.closed.all()[0], nil))
	registrytest.Equal(t, "calls", fake.calls, []string{"delete options", open, "resume"})
}

// A registry that stops in the middle of a deletion leaves the record and its delete marker.
func TestWatch_PurgesLeftoverDeleteMarker(t *testing.T) {
	env, fake := registrytest.New(t), &fakeMesh{}
	m := New(Options{Bucket: env.Bucket, Shards: fake, Subscriptions: fake, Tombstone: time.Hour, Logger: env.Logger})
	mustClose(t, m, "kept", false)
	mustClose(t, m, "reopened", false)
	bucket, err := env.JetStream.KeyValue(t.Context(), kv.BucketName)
	registrytest.NoError(t, err)
	registrytest.NoError(t, bucket.Delete(t.Context(), executionKey+"reopened"))
	var watch sync.WaitGroup
	t.Cleanup(watch.Wait)
	watch.Go(func() { m.Watch(t.Context()) })
	meshtest.Eventually(t, "only the closed execution has a key", func() bool {
		keys, err := env.Bucket.Keys(t.Context(), executionKey+">")
		return err == nil && slices.Equal(keys, []string{executionKey + "kept"})
	})
}

func TestList_PagesByID(t *testing.T) {
	m, _ := newManager(t)
	for _, id := range []string{"c", "a", "b"} {
		mustClose(t, m, id, false)
	}
	for after, want := range map[string]string{"": "ab+", "a": "bc", "c": ""} {
		page, err := m.List(t.Context(), wire.ExecutionsRequest{After: after, Limit: 2})
		registrytest.NoError(t, err)
		var got strings.Builder
		for _, e := range page.Executions {
			got.WriteString(e.Execution)
		}
		if page.More {
			got.WriteString("+")
		}
		registrytest.Equal(t, "page after "+after, got.String(), want)
	}
}

func TestCache_IgnoresStaleUpdates(t *testing.T) {
	cache := &New(Options{}).closed
	doc := &executionDoc{Execution: wire.Execution{Execution: "e"}}
	cache.update("e", 5, doc)
	cache.update("e", 4, &executionDoc{})
	cache.update("e", 4, nil)
	registrytest.Equal(t, "current after stale updates", slices.Equal(cache.all(), []*executionDoc{doc}), true)
	cache.update("e", 5, nil)
	registrytest.Equal(t, "records after the deletion", len(cache.all()), 0)
}

func TestLock_SerializesOneExecution(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cache := &New(Options{}).closed
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		unlock, err := cache.lock(ctx, "a")
		registrytest.NoError(t, err)
		_, err = cache.lock(ctx, "b")
		registrytest.NoError(t, err)
		start := time.Now()
		time.AfterFunc(time.Second, unlock)
		_, err = cache.lock(ctx, "a")
		registrytest.NoError(t, err)
		registrytest.Equal(t, "wait for the lock", time.Since(start), time.Second)
		if _, err := cache.lock(ctx, "a"); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("lock that is never released: got %v, want DeadlineExceeded", err)
		}
	})
}
