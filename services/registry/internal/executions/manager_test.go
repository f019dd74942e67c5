package executions

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/waybill-mq/waybill/internal/mesh/meshtest"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/registry/internal/registrytest"
)

func TestMain(m *testing.M) { meshtest.Main(m) }

// fakeMesh is a fake of both the Shards and Subscriptions interfaces that records the calls.
type fakeMesh struct {
	calls   []string
	replies []protocol.CloseReply // consumed in order; an empty reply follows the last
	err     error
	during  func() // runs once, during the next broadcast
}

func (f *fakeMesh) Broadcast(_ context.Context, q protocol.CloseRequest) (r protocol.CloseReply, err error) {
	call := string(q.State)
	if q.Delete {
		call = "delete"
	}
	f.calls = append(f.calls, call)
	if during := f.during; during != nil {
		f.during = nil
		during()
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

func (*fakeMesh) SubscribedExecutions() map[string]bool { return nil }

func newManager(t *testing.T) (*Manager, *fakeMesh) {
	t.Helper()
	env, fake := registrytest.New(t), &fakeMesh{}
	return New(Options{Bucket: env.Bucket, Shards: fake, Subscriptions: fake, Tombstone: time.Hour, Logger: env.Logger}), fake
}

func mustClose(t *testing.T, m *Manager, id string, purge bool) protocol.Execution {
	t.Helper()
	e, err := m.Close(t.Context(), protocol.ExecutionCloseRequest{Execution: id, Purge: purge})
	registrytest.NoError(t, err)
	return e
}

const (
	open   = string(protocol.ExecutionOpen)
	closed = string(protocol.ExecutionClosed)
)

func TestClose_DeletesEmptyExecution(t *testing.T) {
	m, fake := newManager(t)
	fake.replies = []protocol.CloseReply{{}, {}, {}, {Queues: 1}}
	registrytest.Equal(t, "state", mustClose(t, m, "e", false).State, protocol.ExecutionDeleted)
	registrytest.Equal(t, "calls", fake.calls, []string{closed, closed, closed, "suspend", "delete", "delete"})
	registrytest.Equal(t, "finalized", m.closed.all()[0].Finalized, true)
}

func TestClose_KeepsExecutionThatMayHoldMessages(t *testing.T) {
	m, fake := newManager(t)
	for id, replies := range map[string][]protocol.CloseReply{
		"live":         {{Live: 1}},
		"first-round":  {{}, {Live: 1}},
		"second-round": {{}, {}, {Live: 1}},
		"handover":     {{}, {Arrived: 1}, {Arrived: 2}},
		"failover":     {{}, {Epoch: 1}, {Epoch: 2}},
	} {
		fake.replies = replies
		got := mustClose(t, m, id, false)
		registrytest.Equal(t, "state of "+id, got.State, protocol.ExecutionClosed)
		registrytest.Equal(t, "remaining messages of "+id, got.Remaining, replies[0].Live)
	}
}

func TestClose_PurgeWaitsUnlessBrokerIsUnavailable(t *testing.T) {
	m, fake := newManager(t)
	fake.replies = []protocol.CloseReply{{Live: 2}, {Live: 1}}
	registrytest.Equal(t, "state", mustClose(t, m, "drained", true).State, protocol.ExecutionDeleted)
	fake.replies = []protocol.CloseReply{{Live: 2, PartialReason: "broker is down"}}
	if got := mustClose(t, m, "partial", true); got.State != protocol.ExecutionPurged || got.PartialReason != "broker is down" {
		t.Errorf("got %+v, want a purged execution with the partial reason", got)
	}
}

func TestClose_UndoesBroadcastAfterConcurrentReopen(t *testing.T) {
	m, fake := newManager(t)
	fake.during = func() { registrytest.NoError(t, m.bucket.Delete(t.Context(), executionKey+"e")) } // as another registry does
	_, err := m.Close(t.Context(), protocol.ExecutionCloseRequest{Execution: "e"})
	registrytest.WantError(t, err, protocol.CodeConflict, "reopened")
	registrytest.Equal(t, "calls", fake.calls, []string{closed, open})
}

func TestReopen_RestoresRecordIfShardsFail(t *testing.T) {
	m, fake := newManager(t)
	reopen := func() error {
		_, err := m.Reopen(t.Context(), protocol.ExecutionReopenRequest{Execution: "e"})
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

func TestList_PagesByID(t *testing.T) {
	m, _ := newManager(t)
	for _, id := range []string{"c", "a", "b"} {
		mustClose(t, m, id, false)
	}
	for after, want := range map[string]string{"": "ab+", "a": "bc", "c": ""} {
		page, err := m.List(t.Context(), protocol.ExecutionsRequest{After: after, Limit: 2})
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
	doc := &executionDoc{Execution: protocol.Execution{Execution: "e"}}
	cache.update("e", 5, doc)
	cache.update("e", 4, &executionDoc{})
	cache.update("e", 4, nil)
	registrytest.Equal(t, "current after stale updates", cache.isCurrent(doc), true)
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
