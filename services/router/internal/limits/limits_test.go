package limits

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/waybill-mq/waybill/internal/shard/lease"
	"github.com/waybill-mq/waybill/internal/shard/quota"
	"github.com/waybill-mq/waybill/internal/storage/jslog"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

func TestCheckQueue_RefusesAtLimit(t *testing.T) {
	limited := Limits{QueueMessages: 3, QueueBytes: 100}
	for name, c := range map[string]struct {
		limits          Limits
		messages, bytes int64
		refused         bool
	}{
		"fits exactly":      {limited, 2, 90, false},
		"too many messages": {limited, 3, 0, true},
		"too many bytes":    {limited, 0, 91, true},
		"unlimited":         {Limits{}, 1 << 40, 1 << 40, false},
	} {
		if err := c.limits.CheckQueue("q", c.messages, c.bytes, 10); isRefusal(err) != c.refused {
			t.Errorf("%s: got %v, want refused = %t", name, err, c.refused)
		}
	}
}

func isRefusal(err error) bool { return protocol.CodeOf(err) == protocol.CodeQuotaExceeded }

func TestCheckMesh_CountsLatestReportOfLivePeers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := NewEnforcer(Limits{TotalMessages: 10, TotalBytes: 100}, 1<<30, func() (int64, int64) { return 2, 20 })
		expect := func(messages, size int64, refused bool) {
			t.Helper()
			if err := e.CheckMesh(messages, size, quota.Share{}); isRefusal(err) != refused {
				t.Errorf("%d messages of %d bytes: got %v, want refused = %t", messages, size, err, refused)
			}
		}
		e.RecordPeer(wire.Load{Service: "dlq", Instance: "a", Messages: 9, Bytes: 90})
		e.RecordPeer(wire.Load{Service: "dlq", Instance: "a", Messages: 3, Bytes: 30})
		e.RecordPeer(wire.Load{Service: "retry", Instance: "a", Messages: 3, Bytes: 30})
		expect(2, 20, false)
		expect(3, 20, true)
		expect(2, 21, true)
		if got := e.Gauges(wire.Usage{})["total_bytes_ratio"]; got != 0.8 {
			t.Errorf("got total_bytes_ratio %v, want 0.8", got)
		}
		<-time.After(peerLoadTTL + 1)
		expect(8, 80, false)
	})
}

func TestCheckMesh_ExceedsTotalOnlyAsFarAsOtherUsersDo(t *testing.T) {
	for name, c := range map[string]struct {
		user                 string
		used, ofOthers, want int64
	}{
		"without users":           {"", 990, 0, 10},
		"one user":                {"a", 990, 0, 10},
		"own unreported reserve":  {"a", 1200, 0, 0},
		"publishes of another":    {"a", 990, 990, 10},
		"outdated report":         {"a", 1000, 1200, 0},
		"small excess of another": {"a", 1010, 1010, 9},
		"minimum share":           {"a", 1250, 1250, 27},
	} {
		var got int64
		e := NewEnforcer(Limits{TotalMessages: 1000}, 0, func() (int64, int64) { return c.used + got, 0 })
		accounts := map[uint32]wire.Usage{message.PublisherHash("b"): ledger.EstimateUsage(c.ofOthers, 0)}
		e.Tracker.ReportPublishers(wire.Load{Shards: map[string]wire.ShardLoad{"router-00": {Publishers: accounts}}})
		for e.CheckMesh(1, 0, quota.Share{User: c.user, Usage: ledger.EstimateUsage(got+1, 0)}) == nil {
			got++
		}
		if got != c.want {
			t.Errorf("%s: got %d publishes, want %d", name, got, c.want)
		}
	}
}

// storageFixture is a monitor of fake storage.
type storageFixture struct {
	*StorageMonitor

	space      wire.DiskSpace
	err        error
	stream     lease.StreamStorage
	durability string
}

func newStorageFixture(declaredSync string) *storageFixture {
	f := &storageFixture{space: wire.DiskSpace{Free: 1 << 30, Total: 1 << 30}}
	f.StorageMonitor = NewStorageMonitor(NewEnforcer(Limits{}, 1<<30, nil), StorageOptions{
		Measure:       func(context.Context) (wire.DiskSpace, error) { return f.space, f.err },
		Stream:        func() lease.StreamStorage { return f.stream },
		SetDurability: func(d string) { f.durability = d },
		DeclaredSync:  declaredSync, Log: slog.New(slog.DiscardHandler),
	})
	return f
}

func TestStorageMonitor_KeepsReserveFree(t *testing.T) {
	f := newStorageFixture("")
	half := jslog.Headroom(f.space) / 2
	expect := func(when string, refused bool) {
		t.Helper()
		if err := f.enforcer.CheckMesh(1, half, quota.Share{}); isRefusal(err) != refused {
			t.Errorf("%s: got %v, want refused = %t", when, err, refused)
		}
	}
	expect("before the first poll", false)
	f.Prime(t.Context())
	expect("first half", false)
	expect("second half with record overhead", true)
	f.err = errors.New("timeout")
	f.poll(t.Context())
	expect("after a failed poll", true)
	f.err = nil
	f.poll(t.Context())
	expect("after a successful poll", false)
}

func TestStorageMonitor_ReportsDurability(t *testing.T) {
	const fsync, interval = protocol.DurabilityFsync, protocol.DurabilityInterval
	for name, c := range map[string]struct {
		stream                   lease.StreamStorage
		declared, reported, want string
	}{
		"unknown":           {want: interval},
		"declared":          {declared: fsync, want: fsync},
		"reported":          {reported: fsync, want: fsync},
		"declared wrongly":  {declared: fsync, reported: interval, want: interval},
		"replicated":        {stream: lease.StreamStorage{Replicas: 3}, want: protocol.DurabilityReplicated},
		"synced replicas":   {stream: lease.StreamStorage{Replicas: 3}, reported: fsync, want: fsync},
		"declared replicas": {stream: lease.StreamStorage{Replicas: 3}, declared: fsync, want: fsync},
		"in memory":         {stream: lease.StreamStorage{Memory: true, Replicas: 3}, reported: fsync, want: protocol.DurabilityMemory},
	} {
		f := newStorageFixture(c.declared)
		f.stream, f.space.Sync = c.stream, c.reported
		f.Prime(t.Context())
		if f.durability != c.want {
			t.Errorf("%s: got %s, want %s", name, f.durability, c.want)
		}
	}
}

func TestCheckSpare_LeavesHalfOfEachLimit(t *testing.T) {
	for _, l := range []Limits{{QueueBytes: 100}, {TotalMessages: 100}, {TotalBytes: 100}} {
		e := NewEnforcer(l, 0, func() (int64, int64) { return 40, 40 })
		if fits, exceeds := e.CheckSpare(wire.Usage{}, 40, 10, 10), e.CheckSpare(wire.Usage{}, 40, 11, 11); fits != nil || !isRefusal(exceeds) {
			t.Errorf("%+v: got %v and %v, want only the second to be refused", l, fits, exceeds)
		}
	}
	e := NewEnforcer(Limits{}, 1<<20, func() (int64, int64) { return 0, 0 })
	if err := e.CheckSpare(wire.Usage{Memory: 1 << 20}, 0, 1, 1); !isRefusal(err) {
		t.Errorf("above half of the memory quota: got %v, want a refusal", err)
	}
}
