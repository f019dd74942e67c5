package declarations

import (
	"maps"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/services/registry/internal/registrytest"
)

const stage = "*/a.s"

func declarer(name string, started int64, key string, retries int) *wire.Declarer {
	return &wire.Declarer{Worker: name, StartedAt: time.Unix(started, 0), Queues: map[string]options{key: {MaxRetries: retries}}}
}

// history holds the stored declarations across several elections.
type history struct {
	*testing.T

	stored wire.Declarations
}

// elect stores the result of an election among the workers, and returns the max_retries that applies.
func (h history) elect(workers ...*wire.Declarer) int {
	h.Helper()
	for key, d := range newElection(workers, maps.Clone(h.stored), true).outstanding() {
		d.Applied = d.Declared
		h.stored[key] = d
	}
	registrytest.Equal(h.T, "changes of a repeated election", newElection(workers, h.stored, true).outstanding(), wire.Declarations{})
	return h.stored[stage].Applied.MaxRetries
}

func TestElection_OutstandingHasOnlyChanges(t *testing.T) {
	one := wire.Declaration{Worker: "gone", Declared: options{MaxRetries: 1}, Applied: options{MaxRetries: 1}}
	workers := []*wire.Declarer{declarer("newest", 3, "*/a.t", 3), declarer("replica", 2, stage, 1), declarer("old", 1, stage, 2)}
	got := newElection(workers, wire.Declarations{stage: one, "*/a.t": one, "a.idle": one}, false).outstanding()
	newest := wire.Declaration{Worker: "newest", Declared: options{MaxRetries: 3}}
	registrytest.Equal(t, "outstanding", got, wire.Declarations{"*/a.t": newest})
}

func TestElection_RestartedOldWorkerAppliesOnlyAfterRollback(t *testing.T) {
	h := history{t, wire.Declarations{}}
	v1, v2, restarted := declarer("v1", 10, stage, 1), declarer("v2", 20, stage, 2), declarer("v1", 30, stage, 1)
	registrytest.Equal(t, "first version", h.elect(v1), 1)
	registrytest.Equal(t, "deployment", h.elect(v1, v2), 2)
	registrytest.Equal(t, "old worker has stopped", h.elect(v2), 2)
	registrytest.Equal(t, "old worker has restarted", h.elect(restarted, v2), 2)
	registrytest.Equal(t, "rollback", h.elect(restarted), 1)
	registrytest.Equal(t, "second deployment", h.elect(restarted, declarer("v2", 40, stage, 2)), 2)
	registrytest.Equal(t, "no worker", h.elect(), 2)
	registrytest.Equal(t, "third version", h.elect(restarted, v2, declarer("v3", 50, stage, 3)), 3)
}

func TestElection_RemembersVersionThatNeverApplied(t *testing.T) {
	h := history{t, wire.Declarations{}}
	v2 := declarer("v2", 20, stage, 2)
	h.elect(v2)
	registrytest.Equal(t, "old worker has connected late", h.elect(declarer("v1", 10, stage, 1), v2), 2)
	registrytest.Equal(t, "old worker has restarted", h.elect(declarer("v1", 30, stage, 1), v2), 2)
}

func TestElection_LimitsVersions(t *testing.T) {
	h := history{t, wire.Declarations{}}
	oldest := declarer("v1", 1, stage, 1)
	for n := 2; n <= 2*maxVersions; n++ {
		registrytest.Equal(t, "max_retries", h.elect(oldest, declarer("new", int64(n), stage, n)), n)
	}
	registrytest.Equal(t, "versions", len(h.stored[stage].Versions), maxVersions)
}
