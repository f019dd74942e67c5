package node

import (
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
)

func TestStep_OnStandbyReturnsOnlyOnEvidence(t *testing.T) {
	n2, n3 := member("n2"), member("n3")
	unfit, onStandby := member("n3"), member("n3")
	unfit.IsUnfit, onStandby.State = true, wire.NodeStandby
	broken := &wire.NodeFault{Kind: wire.FaultDisk}
	for name, c := range map[string]struct {
		reports   []*Report
		condition Condition
		want      time.Duration // 0 if the node stays
	}{
		"healthy peers":            {reports: []*Report{n2, n3}},
		"no replies":               {},
		"peer is missing":          {reports: []*Report{n2}, want: Round + spareTimeout},
		"peer is unfit":            {reports: []*Report{n2, unfit}, want: Round + spareTimeout},
		"only a peer on standby":   {reports: []*Report{onStandby}, want: Round + spareTimeout},
		"stores have no leader":    {reports: []*Report{n2, n3}, condition: Condition{IsLeaderless: true}, want: Round + ElectionTimeout},
		"needed, but cannot write": {reports: []*Report{n2}, condition: Condition{Failure: broken, IsLeaderless: true}},
	} {
		s, got := OnStandby("n1", "n1", Note{Kind: wire.FaultSpace}, epoch), time.Duration(0)
		c.condition.State, c.condition.Fault = wire.NodeStandby, &wire.NodeFault{Kind: wire.FaultSpace}
		for elapsed := Round; elapsed < time.Minute && got == 0; elapsed += Round {
			var d Decision
			if s, d = Step(s, observe(elapsed, c.condition, c.reports...), epoch.Add(elapsed)); d.Action == Return {
				got = elapsed
			}
		}
		if got != c.want {
			t.Errorf("%s: got a return after %v, want %v", name, got, c.want)
		}
	}
}

func TestKeepsUp_RevealsFaultsOfIdleNode(t *testing.T) {
	for name, c := range map[string]struct {
		own, peer     Sample
		plain, padded time.Duration
		want          bool
	}{
		"recovered":           {healthy, healthy, ms, 10 * ms, true},
		"distant":             {healthy, healthy, 80 * ms, 700 * ms, true},
		"slow link":           {healthy, healthy, 5 * ms, 500 * ms, false},
		"small quota":         {Sample{Capacity: 0.05}, healthy, ms, ms, false},
		"equal quotas":        {Sample{Capacity: 0.2}, Sample{Capacity: 0.3}, ms, ms, true},
		"disk near its floor": {Sample{Disk: 200 * ms, Capacity: 1}, healthy, ms, ms, false},
		"all disks slow":      {Sample{Disk: time.Second}, Sample{Disk: time.Second}, ms, ms, true},
	} {
		o := &Observation{Own: c.own, Peers: map[string]Peer{"n2": {Sample: c.peer, RepliedAt: epoch, Plain: c.plain, Padded: c.padded}}}
		if got, _ := keepsUp(wire.FaultSlow, o, epoch); got != c.want {
			t.Errorf("%s: got %t, want %t", name, got, c.want)
		}
	}
}

func TestBackoff_DoublesAndResets(t *testing.T) {
	var b Backoff
	now := epoch
	for _, seconds := range []int{30, 60, 120, 240, 480, 960, 960} {
		want := time.Duration(seconds) * time.Second
		b = b.next(now)
		if got := b.remaining(now.Add(-time.Hour)); got != want {
			t.Errorf("got %v, want %v", got, want)
		}
		now = now.Add(b.Delay + time.Minute)
	}
	if remaining, next := b.remaining(now), b.next(now.Add(relapseWindow)).Delay; remaining != 0 || next != minBackoff {
		t.Errorf("got %v remaining and then a delay of %v, want 0 and %v", remaining, next, minBackoff)
	}
}
