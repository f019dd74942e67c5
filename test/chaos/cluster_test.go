//go:build integration

package chaos_test

import (
	"testing"

	"github.com/waybill-mq/waybill/test/harness"
)

// The leader of a router stream in a three-server NATS cluster is stopped twice. Services and
// clients must continue on the remaining servers without losing messages.
func TestNATSCluster_SurvivesLossOfOneServer(t *testing.T) {
	m := harness.StartCluster(t, map[string]int{"router": 2})
	l := &load{t: t, mesh: m.Mesh, execution: "cluster", decide: scriptedOutcome, duration: handlerDuration}
	l.start()
	for range 2 {
		l.progress(300)
		victim := m.LeaderOf("WAYBILL_ROUTER_0")
		m.StopServer(victim)
		l.progress(300)
		m.StartServer(victim)
	}
	m.AwaitReady()
	l.progress(300)
	l.awaitOperator()
	if v := l.finish(); v.Dead == 0 || v.Redriven == 0 {
		t.Errorf("load did not exercise dead-lettering and redrive: %+v", v)
	}
	for _, i := range m.Instances() {
		if i.Ended() {
			t.Errorf("%s has ended", i.Name)
		}
	}
}
