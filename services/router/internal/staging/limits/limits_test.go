package limits

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/shard/lease"
	"github.com/waybill-mq/waybill/internal/shard/quota"
	"github.com/waybill-mq/waybill/internal/storage/jslog"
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

func TestValidate_RefusesTinyStorageLimit(t *testing.T) {
	for bytes, want := range map[int64]protocol.Code{0: "", minStorageBytes: "", minStorageBytes - 1: protocol.CodeInvalidArgs, -1: protocol.CodeInvalidArgs} {
		if got := protocol.CodeOf(Limits{StorageBytes: bytes}.Validate()); got != want {
			t.Errorf("%d bytes: got the code %q, want %q", bytes, got, want)
		}
	}
}

func TestStorageBytes_OnlyLowersStorageLimit(t *testing.T) {
	const disk = 300 << 20
	for name, c := range map[string]struct {
		configured, wantQuota int64
		measureErr            error
		wantRemedy            string
	}{
		"not set":        {0, disk / 3, nil, "more storage on node b"},
		"lower":          {30 << 20, 10 << 20, nil, "raise limits.storage_bytes"},
		"higher":         {2 * disk, disk / 3, nil, "more storage on node b"},
		"never measured": {30 << 20, 10 << 20, errors.New("timeout"), "raise limits.storage_bytes"},
	} {
		f := newStorageFixture("")
		f.enforcer = NewEnforcer(Limits{StorageBytes: c.configured}, 1<<30)
		f.space.Capacity, f.space.CapacityNode, f.err = disk, "b", c.measureErr
		f.Prime(t.Context())
		if got := f.enforcer.Tracker.Quotas().Storage; got != c.wantQuota {
			t.Errorf("%s: got a storage quota of %d, want %d", name, got, c.wantQuota)
		}
		err := f.enforcer.Tracker.Own("shard").Admit("q", wire.Usage{}, wire.Usage{Storage: disk}, quota.Share{})
		if !isRefusal(err) || !strings.Contains(err.Error(), c.wantRemedy) {
			t.Errorf("%s: got %v, want a refusal with the remedy %q", name, err, c.wantRemedy)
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
	f.StorageMonitor = NewStorageMonitor(NewEnforcer(Limits{}, 1<<30), StorageOptions{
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
		if err := f.enforcer.CheckDisk(half); isRefusal(err) != refused {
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
	e := NewEnforcer(Limits{QueueBytes: 100}, 1<<20)
	if fits, exceeds := e.CheckSpare(wire.Usage{}, 40, 10, 10), e.CheckSpare(wire.Usage{}, 40, 11, 11); fits != nil || !isRefusal(exceeds) {
		t.Errorf("got %v and %v, want only the second to be refused", fits, exceeds)
	}
	if err := e.CheckSpare(wire.Usage{Memory: 1 << 20}, 0, 1, 1); !isRefusal(err) {
		t.Errorf("above half of the memory quota: got %v, want a refusal", err)
	}
}

func TestGauges_ReachOneWhenPublishesAreRefused(t *testing.T) {
	t.Parallel()
	for _, user := range []string{"", "a"} {
		for gauge, cost := range map[string]wire.Usage{"memory_quota_ratio": {Memory: 3}, "storage_quota_ratio": {Storage: 2}} {
			e := NewEnforcer(Limits{StorageBytes: 60_000}, 60_000)
			e.PerUser = user != ""
			shard, held := e.Tracker.Own("router-00"), wire.Usage{}
			for shard.Admit("q", held, cost, quota.Share{User: user, Usage: held.Add(cost)}) == nil {
				held = held.Add(cost)
			}
			e.Tracker.ReportPublishers(wire.Load{Shards: map[string]wire.ShardLoad{"router-00": {Publishers: map[uint32]wire.Usage{7: held, 8: cost}}}})
			if got := e.Gauges(held)[gauge]; got < 0.999 || got > 1.001 {
				t.Errorf("user %q: got %s %.3f at the first refusal, want 1", user, gauge, got)
			}
		}
	}
}
