package schedules

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/storage/kvdoc"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// fakeBucket is a Bucket in memory.
type fakeBucket struct {
	mu       sync.Mutex
	last     uint64
	entries  map[string]fakeEntry
	watchers []*mesh.Watcher
}

type fakeEntry struct {
	jetstream.KeyValueEntry

	key      string
	data     []byte
	revision uint64
}

func (e fakeEntry) Key() string { return e.key }

func (b *fakeBucket) Get(ctx context.Context, key string, r kvdoc.Record) (uint64, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	e, ok := b.entries[key]
	if !ok || ctx.Err() != nil {
		return 0, ctx.Err()
	}
	return e.revision, kvdoc.Unmarshal(e.data, r)
}

func (b *fakeBucket) Put(ctx context.Context, key string, r kvdoc.Record, expected uint64) (uint64, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.entries[key].revision != expected {
		return 0, kvdoc.ErrConflict
	}
	data, err := kvdoc.Marshal(r)
	b.last++
	b.entries[key] = fakeEntry{key: key, data: data, revision: b.last}
	for _, w := range b.watchers {
		w.OnEntry(ctx, b.entries[key], false)
	}
	return b.last, err
}

func (b *fakeBucket) Keys(context.Context, string) ([]string, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.Collect(maps.Keys(b.entries)), nil
}

func (b *fakeBucket) PurgeThrough(_ context.Context, key string, last uint64) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.entries[key].revision <= last {
		delete(b.entries, key)
	}
	return nil
}

func (b *fakeBucket) Watch(ctx context.Context, w mesh.Watcher) {
	b.mu.Lock()
	b.watchers = append(b.watchers, &w)
	for _, e := range b.entries {
		w.OnEntry(ctx, e, true)
	}
	b.mu.Unlock()
	<-ctx.Done()
	b.mu.Lock()
	defer b.mu.Unlock()
	b.watchers = slices.DeleteFunc(b.watchers, func(other *mesh.Watcher) bool { return other == &w })
}

// fakeRouter is a Publisher that expires and deduplicates the encoded publishes like a router.
type fakeRouter struct {
	mu       sync.Mutex
	requests int
	refusal  error
	seen     map[string]time.Time // by deduplication id
	ticks    []string             // of the stored messages
	payloads []string
	subjects []string
	started  []string // the executions, each with its final stage
	finished bool     // the result of Status for every execution
	// taken maps the ids of executions that no tick has started to their applications.
	taken map[string]string
	// runState is the state of the execution "run", to which put's schedule publishes. A publish opens it.
	runState protocol.ExecutionState
	// intercept, if set, handles the next publish. It calls store to pass the publish on.
	intercept func(ctx context.Context, store func() error) error
}

func (*fakeRouter) ShardInfo(context.Context) (clientwire.ShardInfo, error) {
	return clientwire.ShardInfo{Shards: 4, TimeMs: time.Now().UnixMilli()}, nil
}

func (f *fakeRouter) Publish(ctx context.Context, info clientwire.ShardInfo, t Tick) (string, error) {
	msg, err := encode("_INBOX.test", info, t)
	if err != nil {
		return "", err
	}
	id := msg.Header.Get(protocol.HeaderDedup)
	store := func() error {
		f.mu.Lock()
		defer f.mu.Unlock()
		if stamp, err := clientwire.ParsePublishStamp(msg.Reply); err != nil || stamp.ExpiresMs < time.Now().UnixMilli() {
			return protocol.Errorf(protocol.CodeUnavailable, "expired")
		}
		if f.refusal == nil && time.Since(f.seen[id]) > protocol.DedupWindow {
			f.seen[id], f.runState = time.Now(), protocol.ExecutionOpen
			f.subjects = append(f.subjects, msg.Subject)
			f.ticks, f.payloads = append(f.ticks, msg.Header.Get(wire.HeaderScheduleTick)), append(f.payloads, string(msg.Data))
		}
		return f.refusal
	}
	return id, f.send(ctx, store)
}

// send passes a request to store, or to the interceptor.
func (f *fakeRouter) send(ctx context.Context, store func() error) error {
	f.mu.Lock()
	intercept := f.intercept
	f.intercept = nil
	f.requests++
	f.mu.Unlock()
	if intercept != nil {
		return intercept(ctx, store)
	}
	return store()
}

// fixture is a mesh inside a synctest bubble, whose clock starts at 2000-01-01T00:00:00Z.
type fixture struct {
	t      *testing.T
	bucket *fakeBucket
	router *fakeRouter
	store  *Store
	gate   *format.Gate
}

func inBubble(t *testing.T, test func(t *testing.T, f *fixture)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		bucket := &fakeBucket{entries: map[string]fakeEntry{}}
		checkJob := func(context.Context, string, []byte) error { return nil }
		router := &fakeRouter{seen: map[string]time.Time{}, runState: protocol.ExecutionOpen}
		gate := format.NewGate(format.Current())
		gate.Set(format.Newest)
		test(t, &fixture{t, bucket, router, &Store{Bucket: bucket, CheckJob: checkJob, Status: router.Status}, gate})
	})
}

// startRunner starts a registry's runner, and returns it with a function that stops it.
func (f *fixture) startRunner() (r *Runner, stop func()) {
	ctx, cancel := context.WithCancel(f.t.Context())
	r = NewRunner(f.bucket, f.router, slog.New(slog.DiscardHandler))
	r.Gate = f.gate
	var running sync.WaitGroup
	running.Go(func() { r.Run(ctx) })
	stop = func() { cancel(); running.Wait() }
	f.t.Cleanup(stop)
	return r, stop
}

// put adds or replaces the schedule named s.
func (f *fixture) put(cron, zone, payload string) {
	f.t.Helper()
	spec := wire.ScheduleSpec{Name: "s", Cron: cron, TimeZone: zone, Queue: "run/route", Payload: []byte(payload)}
	if _, err := f.store.add(f.t.Context(), wire.ScheduleAddRequest{ScheduleSpec: spec, Replace: true}); err != nil {
		f.t.Fatal(err)
	}
}

func (f *fixture) schedule() wire.Schedule {
	f.t.Helper()
	page, err := f.store.list(f.t.Context(), wire.SchedulesRequest{})
	if err != nil || len(page.Schedules) != 1 {
		f.t.Fatalf("got %+v and %v, want one schedule", page, err)
	}
	return page.Schedules[0]
}

func (f *fixture) refuse(err error) {
	f.router.mu.Lock()
	defer f.router.mu.Unlock()
	f.router.refusal = err
}

func advance(d time.Duration) {
	<-time.After(d)
	synctest.Wait()
}

// wantTicks compares the stored messages with ticks, in which a time of day refers to the bubble's first day.
func (f *fixture) wantTicks(ticks ...string) {
	f.t.Helper()
	for i, tick := range ticks {
		if !strings.Contains(tick, "T") {
			ticks[i] = "2000-01-01T" + tick + "Z"
		}
	}
	f.router.mu.Lock()
	defer f.router.mu.Unlock()
	if !slices.Equal(f.router.ticks, ticks) {
		f.t.Errorf("got the ticks %q, want %q", f.router.ticks, ticks)
	}
}

func TestRunners_PublishEachTickOnceAndNeverEarly(t *testing.T) {
	inBubble(t, func(t *testing.T, f *fixture) {
		for range 3 {
			f.startRunner()
		}
		f.put("*/20 * * * * *", "", "")
		advance(time.Minute - time.Millisecond)
		f.wantTicks("00:00:20", "00:00:40")
		advance(time.Millisecond)
		f.wantTicks("00:00:20", "00:00:40", "00:01:00")
		if f.router.requests != 3 {
			t.Errorf("got %d publishes, want 3, because only one runner claims a tick", f.router.requests)
		}
		if s := f.schedule(); !s.LastRun.Equal(time.Now()) || time.Until(s.NextRun) != 20*time.Second || s.LastMessageID == "" || s.LastError != "" {
			t.Errorf("got %+v, want a last run now and a next run in 20 s", s)
		}
	})
}

func TestRunner_TicksOncePerDayAcrossDaylightSaving(t *testing.T) {
	for start, want := range map[string][]string{
		"2000-03-25T00:00:00Z": {"2000-03-25T01:30:00Z", "2000-03-26T01:00:00Z", "2000-03-27T00:30:00Z"}, // 02:30 is skipped on March 26
		"2000-10-28T00:00:00Z": {"2000-10-28T00:30:00Z", "2000-10-29T00:30:00Z", "2000-10-30T01:30:00Z"}, // 02:30 is repeated on October 29
	} {
		inBubble(t, func(t *testing.T, f *fixture) {
			advance(time.Until(parseTime(t, start)))
			f.startRunner()
			f.put("30 2 * * *", "Europe/Berlin", "")
			advance(2*day + 3*time.Hour)
			f.wantTicks(want...)
		})
	}
}

func TestRunner_CatchesUpRecentTicksAndSkipsOlderOnes(t *testing.T) {
	for _, c := range []struct {
		cron   string
		outage time.Duration
		want   []string
		skips  bool
	}{
		{"*/30 * * * * *", 100 * time.Second, []string{"00:00:30", "00:01:00", "00:01:30"}, false},
		{"* * * * *", time.Hour + time.Second, []string{"00:59:00", "01:00:00"}, true},
		{"0 3 * * *", 20 * time.Hour, []string{"03:00:00"}, false},
		{"* * 3 * * *", 365 * day, []string{"2000-12-30T03:59:59Z"}, true},
	} {
		inBubble(t, func(t *testing.T, f *fixture) {
			f.put(c.cron, "", "")
			advance(c.outage)
			r, _ := f.startRunner()
			synctest.Wait()
			f.wantTicks(c.want...)
			_, failures := r.Stats()
			if s := f.schedule(); strings.Contains(s.LastError, "skipped") != c.skips || failures > 0 != c.skips || s.Failing {
				t.Errorf("%s: got %+v and %d failures, want skipped ticks: %t", c.cron, s, failures, c.skips)
			}
		})
	}
}

func TestRunner_RepeatsTickAfterCrash(t *testing.T) {
	for name, c := range map[string]struct {
		wasStored bool
		outage    time.Duration
		want      []string
	}{
		"before the publish":                       {false, time.Minute, []string{"01:00:00"}},
		"before the publish, with a long outage":   {false, 30 * time.Minute, []string{"01:00:00"}},
		"after the publish":                        {true, time.Minute, []string{"01:00:00"}},
		"after the publish, beyond the dedup time": {true, 30 * time.Minute, []string{"01:00:00", "01:00:00"}}, // the documented limit
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(_ *testing.T, f *fixture) {
				f.router.intercept = func(ctx context.Context, store func() error) error {
					if c.wasStored {
						store()
					}
					<-ctx.Done()
					return ctx.Err()
				}
				_, stop := f.startRunner()
				f.put("@hourly", "", "")
				advance(time.Hour)
				stop()
				advance(c.outage)
				f.startRunner()
				advance(10 * time.Minute)
				f.wantTicks(c.want...)
			})
		})
	}
}

func TestRunner_FrozenAfterClaimStoresNoSecondCopy(t *testing.T) {
	for _, freeze := range []time.Duration{20 * time.Second, 10 * time.Minute} {
		inBubble(t, func(t *testing.T, f *fixture) {
			f.router.intercept = func(_ context.Context, store func() error) error {
				<-time.After(freeze)
				return store()
			}
			f.startRunner()
			f.startRunner()
			f.put("@hourly", "", "")
			advance(time.Hour + claimDuration)
			f.wantTicks("01:00:00")
			advance(time.Hour - time.Minute)
			f.wantTicks("01:00:00")
			if s := f.schedule(); s.Failing || s.LastError != "" {
				t.Errorf("got %+v, want no error from the frozen runner", s)
			}
		})
	}
}

func TestRunner_RetriesOnlyRepairableErrors(t *testing.T) {
	for code, want := range map[protocol.Code][]string{
		protocol.CodeUnavailable:     {"01:00:00", "02:00:00"},
		protocol.CodeQuotaExceeded:   {"01:00:00", "02:00:00"},
		protocol.CodeNotFound:        {"01:00:00", "02:00:00"},
		protocol.CodeForbidden:       {"01:00:00", "02:00:00"},
		protocol.CodeExecutionClosed: {"02:00:00"},
	} {
		inBubble(t, func(t *testing.T, f *fixture) {
			f.refuse(protocol.Errorf(code, "refused"))
			r, _ := f.startRunner()
			f.put("@hourly", "", "")
			advance(90 * time.Minute)
			failing, failures := r.Stats()
			if s := f.schedule(); !s.Failing || s.LastError != string(code)+": refused" || failing != 1 || failures == 0 || failures > 200 {
				t.Errorf("got %+v with %d failing and %d failures, want it to fail with %s and back off", s, failing, failures, code)
			}
			f.refuse(nil)
			advance(30 * time.Minute)
			f.wantTicks(want...)
			failing, _ = r.Stats()
			if s, dropped := f.schedule(), len(want) == 1; failing != 0 || (s.LastError != "") != dropped || s.LastErrorAt.IsZero() == dropped {
				t.Errorf("%s: got %+v with %d failing, want a recovered schedule that keeps its last error: %t", code, s, failing, dropped)
			}
		})
	}
}

func TestRunner_ReportsSkippedTicksAfterRecovery(t *testing.T) {
	for _, c := range []struct {
		stopped, refusing time.Duration
		want              string
	}{
		{150 * time.Minute, time.Second, "skipped the missed ticks from 2000-01-01T01:00:00Z until before 2000-01-01T02:00:00Z"},
		{0, 150 * time.Minute, "skipped the missed ticks before 2000-01-01T02:00:00Z after the error UNAVAILABLE: refused"},
	} {
		inBubble(t, func(t *testing.T, f *fixture) {
			f.put("@hourly", "", "")
			advance(c.stopped)
			f.refuse(protocol.Errorf(protocol.CodeUnavailable, "refused"))
			f.startRunner()
			advance(c.refusing)
			f.refuse(nil)
			advance(maxBackoff)
			f.wantTicks("02:00:00")
			if s := f.schedule(); s.Failing || s.LastError != c.want {
				t.Errorf("got %+v, want a recovered schedule with the last error %q", s, c.want)
			}
		})
	}
}

func TestRunner_ReportsUnknownTimeZoneAndWaitsForReplacement(t *testing.T) {
	inBubble(t, func(t *testing.T, f *fixture) {
		f.put("@hourly", "UTC", "")
		if _, err := update(t.Context(), f.bucket, "s", func(r *record) (bool, error) {
			r.TimeZone = "Mars/Olympus" // as a registry with newer zone data stores it
			return true, nil
		}); err != nil {
			t.Fatal(err)
		}
		r, _ := f.startRunner()
		if wait, err := r.step(t.Context(), &loop{name: "s"}); wait != maxSleep || err != nil {
			t.Errorf("got the next step in %v and %v, want %v and no error", wait, err, maxSleep)
		}
		advance(time.Minute)
		if failing, _ := r.Stats(); failing != 1 {
			t.Errorf("got %d failing schedules, want 1", failing)
		}
		if s := f.schedule(); !s.Failing || !strings.Contains(s.LastError, "Mars/Olympus") {
			t.Errorf("got %+v, want a failing schedule whose error names the zone", s)
		}
		f.put("@hourly", "UTC", "")
		advance(time.Hour)
		f.wantTicks("01:00:00")
	})
}

func TestDedupID_DiffersBetweenMeshesAndSurvivesReplace(t *testing.T) {
	var ids []string
	for range 2 {
		inBubble(t, func(t *testing.T, f *fixture) {
			for _, payload := range []string{"first", "replaced"} {
				f.put("@hourly", "UTC", payload)
				r, err := load(t.Context(), f.bucket, "s")
				if err != nil {
					t.Fatal(err)
				}
				ids = append(ids, dedupID(Tick{Spec: &r.ScheduleSpec, Time: time.Now(), Salt: r.Salt}))
			}
			f.startRunner()
			advance(time.Hour)
			f.router.mu.Lock()
			defer f.router.mu.Unlock()
			if unsalted := dedupID(Tick{Spec: &wire.ScheduleSpec{Name: "s"}, Time: time.Now()}); len(f.router.seen) != 1 || !f.router.seen[unsalted].IsZero() {
				t.Errorf("got the ids %v, want one that differs from %s", f.router.seen, unsalted)
			}
		})
	}
	if ids[0] != ids[1] || ids[1] == ids[2] {
		t.Errorf("got the ids %q, want two different pairs", ids)
	}
}

func TestRunner_RemoveThenAddDuringPublishStartsAfresh(t *testing.T) {
	inBubble(t, func(t *testing.T, f *fixture) {
		remove := func() {
			if _, err := f.store.remove(t.Context(), wire.ScheduleRemoveRequest{Name: "s"}); err != nil {
				t.Fatal(err)
			}
		}
		f.router.intercept = func(_ context.Context, store func() error) error {
			<-time.After(time.Second)
			return store()
		}
		r, _ := f.startRunner()
		f.put("* * * * *", "", "old")
		advance(time.Minute)
		remove()
		f.put("* * * * *", "", "new")
		advance(30 * time.Second)
		if s := f.schedule(); !s.LastRun.IsZero() {
			t.Errorf("got %+v, want no last run", s)
		}
		advance(30 * time.Second)
		remove()
		advance(time.Hour)
		f.wantTicks("00:01:00", "00:02:00")
		if got := f.router.payloads; !slices.Equal(got, []string{"old", "new"}) || len(f.bucket.entries)+len(r.loops) > 0 {
			t.Errorf("got the payloads %q, %d records and %d loops, want old and new and nothing left", got, len(f.bucket.entries), len(r.loops))
		}
	})
}

func TestReplace_KeepsDueTickUnlessTicksChange(t *testing.T) {
	for cron, want := range map[string][]string{"@hourly": {"01:00:00"}, "5 * * * *": nil} {
		inBubble(t, func(_ *testing.T, f *fixture) {
			f.put("@hourly", "", "old")
			advance(70 * time.Minute)
			f.put(cron, "", "new")
			f.startRunner()
			synctest.Wait()
			f.wantTicks(want...)
		})
	}
}
