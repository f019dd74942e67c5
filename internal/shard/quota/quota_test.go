package quota

import (
	"testing"
	"testing/fstest"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// fill admits publishes to a queue until one is refused and returns their number.
func fill(t *testing.T, s *Shard, queue string, cost wire.Usage) int {
	t.Helper()
	held := s.tracker.Reported(queue)
	for n := range 10_000 {
		if err := s.Admit(queue, held, cost, Share{}); err != nil {
			if protocol.CodeOf(err) != protocol.CodeQuotaExceeded {
				t.Fatalf("got %v, want QUOTA_EXCEEDED", err)
			}
			return n
		}
		held = held.Add(cost)
	}
	t.Fatal("no publish was refused")
	return 0
}

func TestTracker_FullQueueLeavesCapacityForOtherQueues(t *testing.T) {
	t.Parallel()
	for _, cost := range []wire.Usage{{Memory: 30}, {Storage: 20}} { // 640 of either fit
		tracker := NewTracker(38_400)
		tracker.SetStorage(38_400)
		shard := tracker.Own("router-00")
		for i, want := range []int{480, 120, 30} {
			if got := fill(t, shard, "q", cost); got != want {
				t.Errorf("cost %+v, queue %d: got %d publishes, want %d", cost, i, got, want)
			}
		}
		shard.Set(wire.Usage{})
		if got := fill(t, shard, "q", cost); got != 480 {
			t.Errorf("cost %+v, after draining: got %d publishes, want 480", cost, got)
		}
	}
}

func TestTracker_CountsReportedShardOnceUnderLowestLimit(t *testing.T) {
	t.Parallel()
	tracker := NewTracker(1 << 30)
	dead := wire.Usage{Memory: 480 * 30}
	for _, owner := range []string{"before-failover", "after-failover"} {
		tracker.Report(wire.Load{Instance: owner, MemoryLimit: 38_400, Shards: map[string]wire.ShardLoad{
			"dlq-00": {Usage: dead, Queues: map[string]wire.Usage{"failing": dead}},
		}})
	}
	if got, _ := tracker.Ratios(dead); got != 1 {
		t.Errorf("got memory ratio %v, want 1", got)
	}
	shard, cost := tracker.Own("router-00"), wire.Usage{Memory: 30}
	if failing, other := fill(t, shard, "failing", cost), fill(t, shard, "other", cost); failing != 0 || other != 120 {
		t.Errorf("got %d and %d publishes, want 0 and 120", failing, other)
	}
}

func TestTracker_AdmitsSmallQueueDuringHandover(t *testing.T) {
	t.Parallel()
	tracker := NewTracker(0)
	tracker.SetStorage(38_400)
	shard := tracker.Own("router-00")
	for used, want := range map[int64]int{15_000: 3, 19_200: 0} { // the budget is 12,800
		shard.Set(wire.Usage{Storage: used})
		if got := fill(t, shard, "q", wire.Usage{Storage: 20}); got != want {
			t.Errorf("%d bytes used: got %d publishes, want %d", used, got, want)
		}
	}
}

func TestTracker_AdmitsRemotePublishWhenFull(t *testing.T) {
	t.Parallel()
	shard := NewTracker(100).Own("router-00")
	shard.Set(wire.Usage{Memory: 1000})
	if err := shard.Admit("remote", wire.Usage{}, wire.Usage{}, Share{}); err != nil {
		t.Errorf("got %v, want nil", err)
	}
}

func TestProcLimit_ReturnsLowestLimit(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		files map[string]string
		want  int64
	}{
		"physical":      {map[string]string{"proc/self/limits": "Max data size  unlimited  unlimited  bytes\n"}, 8 << 30}, //nolint:dupword // the soft and the hard limit
		"data":          {map[string]string{"proc/self/limits": "Max data size  671088640  unlimited  bytes\n"}, 640 << 20},
		"address space": {map[string]string{"proc/self/limits": "Max address space  2147483648  unlimited  bytes\n"}, 768 << 20},
		"cgroup v2 ancestor": {map[string]string{
			"proc/self/cgroup": "0::/a/b\n", "sys/fs/cgroup/a/b/memory.max": "max\n", "sys/fs/cgroup/a/memory.max": "5000\n",
		}, 5000},
		"cgroup v1 container": {map[string]string{
			"proc/self/cgroup": "5:cpu:/\n4:memory:/docker/c\n", "sys/fs/cgroup/memory/memory.limit_in_bytes": "6000\n",
		}, 6000},
	} {
		root := fstest.MapFS{"proc/meminfo": {Data: []byte("MemTotal:  8388608 kB\n")}}
		for file, text := range c.files {
			root[file] = &fstest.MapFile{Data: []byte(text)}
		}
		if got := procLimit(root); got != c.want {
			t.Errorf("%s: got %d, want %d", name, got, c.want)
		}
	}
}
