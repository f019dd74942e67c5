//go:build integration

package cluster_test

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/harness"
)

// tickLog records the ids of the messages that were delivered for each tick of one schedule.
type tickLog struct {
	arrived chan<- struct{} // signals a tick's first delivery if the test is waiting for one

	mu          sync.Mutex
	ids         map[int64]map[string]bool // by Unix time
	first, last int64
}

func (l *tickLog) handle(_ context.Context, d *client.Delivery) error {
	at, err := time.Parse(time.RFC3339, d.Header(wire.HeaderScheduleTick))
	if err != nil {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	tick := at.Unix()
	if len(l.ids) == 0 {
		l.first = tick
	}
	if l.ids[tick] == nil {
		l.ids[tick] = map[string]bool{}
		select {
		case l.arrived <- struct{}{}:
		default:
		}
	}
	l.ids[tick][d.ID] = true
	l.first, l.last = min(l.first, tick), max(l.last, tick)
	return nil
}

// reaches reports whether every tick has been delivered, from the first one to one after the given time.
func (l *tickLog) reaches(after time.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.last > after.Unix() && int64(len(l.ids)) == l.last-l.first+1
}

// The victim leads the registry's bucket. It is killed when a tick's first delivery arrives. The tick is
// then stored, but its registry has usually not recorded that yet, so the tick is published again.
// To save a cluster, the same kill also interrupts 1,000 publishes of one unique key.
// The test also checks rate limits, which need the same faults.
func TestSchedules_PublishEachTickOnceDespiteNodeKills(t *testing.T) {
	t.Parallel()
	nodes := harness.StartNodes(t, harness.NodeOptions{})
	c, logs := harness.Connect(t, nodes.URL), map[string]*tickLog{}
	arrived := make(chan struct{})
	for _, name := range []string{"a", "b", "c", "d"} {
		logs[name] = &tickLog{arrived: arrived, ids: map[int64]map[string]bool{}}
		harness.Work(t, c, "cron", name, logs[name].handle)
		awaitCommand(t, nodes.Mesh, harness.ExitOK, "next run", "schedule", "add", name, "* * * * * *", "--queue", "cron/"+name)
	}
	awaitTicks := func(after time.Time) {
		t.Helper()
		for name, l := range logs {
			harness.Await(t, "schedule "+name+" has caught up without a gap", func() bool { return l.reaches(after) })
		}
	}
	checkRateLimits := startRateLimits(t, harness.Connect(t, nodes.URL))
	awaitTicks(time.Time{})
	var victim *harness.Node
	for range harness.Rounds(t, 1, 10) {
		if victim != nil {
			victim.Start()
		}
		nodes.AwaitReplicated()
		victim = nodes.ConcentrateLeaders()
		killAndCheckUniqueKey := startUniquePublishes(t, nodes, c, victim)
		harness.Receive(t, "the first delivery of a tick", arrived)
		killAndCheckUniqueKey()
		awaitTicks(time.Now())
	}
	checkRateLimits()
	awaitTicks(time.Now()) // a second copy of an interrupted tick would precede these ticks
	for name, l := range logs {
		l.mu.Lock()
		for tick, ids := range l.ids {
			if len(ids) != 1 {
				t.Errorf("schedule %s: got the messages %v for the tick at %v, want one", name, ids, time.Unix(tick, 0))
			}
		}
		l.mu.Unlock()
	}
}
