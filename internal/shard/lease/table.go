package lease

import (
	"context"
	"errors"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/nats/jswait"
	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/storage/kvdoc"
)

// table assigns a service's ledgers (one log per shard) to instances. It is a single record that
// every instance updates with compare-and-set at each heartbeat, so each decision sees all
// assignments and concurrent decisions cannot conflict.
type table struct {
	kvdoc.Header
	// Tails holds the highest sequence ever observed in each of the service's streams. A stream that
	// ends before it has lost commits.
	Tails map[string]uint64 `json:"tails"`
	// Instances holds the latest heartbeat of each participating instance.
	Instances map[string]holder `json:"instances"`
	// Holders maps each leased ledger to its instance. Other ledgers are free.
	Holders map[string]string `json:"holders"`
}

type holder struct {
	Heartbeat uint64 `json:"heartbeat"`
	// ExtensionMs is the time by which the lease of this heartbeat exceeds Options.Lease; see pace.
	ExtensionMs int64 `json:"extension_ms,omitempty"`
}

func (h holder) extension() time.Duration { return time.Duration(h.ExtensionMs) * time.Millisecond }

// Instances returns the sorted names in a service's lease table. An instance that has crashed or is frozen
// stays listed until another instance of the service finds its lease expired.
func Instances(ctx context.Context, js jetstream.JetStream, service string) ([]string, error) {
	entry, err := jswait.GetFromLeader(ctx, js.Conn(), shardmap.LeaseBucket, service)
	if errors.Is(err, jetstream.ErrKeyNotFound) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	var t table
	err = kvdoc.Unmarshal(entry.Value(), &t)
	return slices.Sorted(maps.Keys(t.Instances)), err
}

// renew removes the expired instances, frees their ledgers, and returns the new heartbeat of self. The
// heartbeat is random, so that its announcement identifies one attempt to write the table.
func (t *table) renew(self string, silent map[string]bool, extension time.Duration) uint64 {
	if t.Instances == nil {
		t.Instances, t.Holders = map[string]holder{}, map[string]string{}
	}
	maps.DeleteFunc(t.Instances, func(id string, _ holder) bool { return silent[id] && id != self })
	t.Instances[self] = holder{Heartbeat: rand.Uint64(), ExtensionMs: extension.Milliseconds()} //nolint:gosec // it only has to be unique
	maps.DeleteFunc(t.Holders, func(_, holder string) bool { _, alive := t.Instances[holder]; return !alive })
	return t.Instances[self].Heartbeat
}

func (t *table) clone() table {
	return table{Header: t.Header, Tails: maps.Clone(t.Tails), Instances: maps.Clone(t.Instances), Holders: maps.Clone(t.Holders)}
}

// equalExceptHeartbeats reports whether both tables have the same tails, instances and assignments.
func (t *table) equalExceptHeartbeats(other *table) bool {
	return maps.Equal(t.Tails, other.Tails) && maps.Equal(t.Holders, other.Holders) &&
		maps.EqualFunc(t.Instances, other.Instances, func(a, b holder) bool { return a.ExtensionMs == b.ExtensionMs })
}

// leave removes self and frees its ledgers.
func (t *table) leave(self string) {
	delete(t.Instances, self)
	maps.DeleteFunc(t.Holders, func(_, holder string) bool { return holder == self })
}

// rebalance assigns free ledgers to self until it has its fair share. If self holds more, rebalance
// returns the surplus, which the caller must close before freeing it. ledgers lists all ledgers of
// the service.
func (t *table) rebalance(self string, ledgers []string) (surplus []string) {
	mine := make([]string, 0, len(ledgers))
	share := t.fairShare(self, len(ledgers))
	order := t.preference(self, ledgers)
	for _, name := range order {
		if t.Holders[name] == self {
			mine = append(mine, name)
		}
	}
	if len(mine) > share {
		return mine[share:]
	}
	for _, name := range order {
		if len(mine) == share {
			break
		}
		if _, held := t.Holders[name]; !held {
			t.Holders[name] = self
			mine = append(mine, name)
		}
	}
	return nil
}

// fairShare returns how many of total ledgers self may hold. Ledgers are divided evenly. The
// remainder goes first to instances that already hold an extra ledger, to avoid moves, and then by
// instance name.
func (t *table) fairShare(self string, total int) int {
	each, over := total/len(t.Instances), total%len(t.Instances)
	count := map[string]int{}
	for _, holder := range t.Holders {
		count[holder]++
	}
	ids := slices.SortedFunc(maps.Keys(t.Instances), func(a, b string) int {
		if more, less := count[a] > each, count[b] > each; more != less {
			if more {
				return -1
			}
			return 1
		}
		return strings.Compare(a, b)
	})
	if slices.Index(ids, self) < over {
		return each + 1
	}
	return each
}

// preference orders the ledgers so that each instance prefers a different subset, which reduces
// moves as instances join.
func (t *table) preference(self string, ledgers []string) []string {
	ids := slices.Sorted(maps.Keys(t.Instances))
	rank, n := slices.Index(ids, self), len(ids)
	var first, later []string
	for i, name := range ledgers {
		if i%n == rank {
			first = append(first, name)
		} else {
			later = append(later, name)
		}
	}
	return append(first, later...)
}

// held returns the ledgers assigned to self.
func (t *table) held(self string) map[string]bool {
	held := map[string]bool{}
	for name, holder := range t.Holders {
		if holder == self {
			held[name] = true
		}
	}
	return held
}
