package declarations

import (
	"strconv"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/registry/internal/registrytest"
)

func cleanUpAt(name, cron string) clientwire.DeclaredSchedule {
	return clientwire.DeclaredSchedule{Name: name, Cron: cron, Queue: "a.clean", Function: "a.clean"}
}

func scheduler(t *testing.T, started int64, declared ...clientwire.DeclaredSchedule) *wire.Declarer {
	t.Helper()
	w := &wire.Declarer{Application: "a", StartedAt: time.Unix(started, 0)}
	if err := parseSchedules(w, declared, protocol.LocalUser); err != nil {
		t.Fatal(err)
	}
	return w
}

func TestElectSchedules_RestartedOldWorkerAppliesOnlyAfterRollback(t *testing.T) {
	stored := map[string]map[string]int64{}
	elect := func(workers ...*wire.Declarer) map[string]string {
		crons := map[string]string{}
		for name, d := range electSchedules(distinctSets(workers)["a"], stored) {
			crons[name], stored[name] = d.Spec.Cron, d.Versions
		}
		return crons
	}
	v1 := []clientwire.DeclaredSchedule{cleanUpAt("changed", "@daily"), cleanUpAt("removed", "@daily")}
	v2, restarted := scheduler(t, 20, cleanUpAt("changed", "@hourly"), cleanUpAt("added", "@daily")), scheduler(t, 30, v1...)
	first, both := map[string]string{"a.changed": "@daily", "a.removed": "@daily"}, map[string]string{"a.changed": "@hourly", "a.removed": "@daily", "a.added": "@daily"}
	registrytest.Equal(t, "first version", elect(scheduler(t, 10, v1...)), first)
	registrytest.Equal(t, "deployment", elect(scheduler(t, 10, v1...), v2), both)
	registrytest.Equal(t, "old worker has stopped", elect(v2), map[string]string{"a.changed": "@hourly", "a.added": "@daily"})
	registrytest.Equal(t, "old worker has restarted", elect(restarted, v2), both)
	registrytest.Equal(t, "rollback", elect(restarted), first)
	registrytest.Equal(t, "a worker without schedules ends them", electSchedules([]*wire.Declarer{scheduler(t, 40)}, stored) != nil, true)
	registrytest.Equal(t, "no worker ends none", electSchedules(nil, stored) == nil, true)
}

// cachedWorkers is a DeclarerSource for the checks that send no request.
type cachedWorkers struct {
	DeclarerSource

	all []*wire.Declarer
}

func (c cachedWorkers) CachedDeclarers() []*wire.Declarer { return c.all }

func TestSchedules_RefusesWhatTheMeshCannotRun(t *testing.T) {
	var full []clientwire.DeclaredSchedule
	for i := range wire.MaxApplicationSchedules {
		full = append(full, cleanUpAt(strconv.Itoa(i), "@daily"))
	}
	one, skipping := cleanUpAt("one", "@daily"), cleanUpAt("0", "@daily")
	skipping.SkipIfPending = true
	parse := func(o options, declared ...clientwire.DeclaredSchedule) protocol.Code {
		return protocol.CodeOf(parseSchedules(&wire.Declarer{Application: "a", Queues: map[string]options{"a.clean": o}}, declared, "alice"))
	}
	registrytest.Equal(t, "too many in one worker", parse(options{}, append(full, one)...), protocol.CodeLimitExceeded)
	registrytest.Equal(t, "repeated name", parse(options{}, one, one), protocol.CodeInvalidArgs)
	registrytest.Equal(t, "missing group", parse(options{Type: protocol.TypeFIFO, GroupField: "tenant"}, one), protocol.CodeInvalidArgs)

	s := &Schedules{Workers: cachedWorkers{all: []*wire.Declarer{scheduler(t, 1, full...)}}, BrokerKind: func(string) string { return "redis" }}
	s.Store.Gate = format.NewGate(format.Current())
	admit := func(d clientwire.DeclaredSchedule) protocol.Code {
		return protocol.CodeOf(s.admit(t.Context(), scheduler(t, 2, d)))
	}
	registrytest.Equal(t, "before the upgrade is finalized", admit(one), protocol.CodeUnsupported)
	s.Store.Gate.Set(format.Newest)
	registrytest.Equal(t, "too many in two versions", admit(one), protocol.CodeLimitExceeded)
	registrytest.Equal(t, "skipping on a remote broker", admit(skipping), protocol.CodeUnsupported)
}
