package node

import (
	"cmp"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
)

var threeNodes = Replication{Groups: [][]string{{"n1", "n2", "n3"}}}

// member returns the report of a healthy node of threeNodes.
func member(name string) *Report {
	return &Report{Name: name, ID: name, State: wire.NodeOnline, Replication: threeNodes}
}

// observe returns the observation of the round that ends at elapsed, in which the authors of reports have replied.
func observe(elapsed time.Duration, c Condition, reports ...*Report) *Observation {
	began := epoch.Add(elapsed - Round)
	o := &Observation{Began: began, Own: healthy, Peers: map[string]Peer{}, Reports: Directory{}, Condition: c}
	for _, r := range reports {
		o.Peers[r.Name] = Peer{Sample: healthy, RepliedAt: began.Add(ms), Plain: ms}
		o.Reports.Add(began, []Relayed{{Report: r}})
	}
	return o
}

// leaveAfter runs n1 for a minute, and returns when and why it leaves. change edits each observation.
func leaveAfter(c Condition, change func(*Observation), reports ...*Report) (time.Duration, wire.FaultKind) {
	s := InService("n1", "n1", Backoff{})
	c.State = cmp.Or(c.State, wire.NodeOnline)
	for elapsed := Round; elapsed < time.Minute; elapsed += Round {
		o := observe(elapsed, c, reports...)
		change(o)
		var d Decision
		if s, d = Step(s, o, epoch.Add(elapsed)); d.Action == Leave {
			return elapsed, d.Note.Kind
		}
	}
	return 0, ""
}

func TestStep_LeavesOnlyIfEveryStoreKeepsHealthyMajority(t *testing.T) {
	for name, c := range map[string]struct {
		change func(own *Replication, n3 *Report)
		leaves bool
	}{
		"healthy peers":            {func(*Replication, *Report) {}, true},
		"peer is starting":         {func(_ *Replication, n3 *Report) { n3.State = wire.NodeStarting }, true},
		"peer copies from n1":      {func(_ *Replication, n3 *Report) { n3.CopiesFrom = []string{"n1"} }, true},
		"peer copies from another": {func(_ *Replication, n3 *Report) { n3.CopiesFrom = []string{"n2"} }, false},
		"peer is empty":            {func(_ *Replication, n3 *Report) { n3.HasEmptyReplica = true }, false},
		"peer is unfit":            {func(_ *Replication, n3 *Report) { n3.IsUnfit = true }, false},
		"peer is stopping":         {func(_ *Replication, n3 *Report) { n3.State = wire.NodeStopping }, false},
		"peer is on standby":       {func(_ *Replication, n3 *Report) { n3.State = wire.NodeStandby }, false},
		"peer's stores unknown":    {func(_ *Replication, n3 *Report) { n3.Groups = nil }, false},
		"own stores unknown":       {func(own *Replication, _ *Report) { own.Groups = nil }, false},
		"unreplicated store":       {func(own *Replication, _ *Report) { own.Groups = [][]string{{"n1"}} }, false},
		"another's store is down":  {func(_ *Replication, n3 *Report) { n3.Groups = [][]string{{"n3", "n4", "n5"}} }, true},
	} {
		condition, n3 := Condition{Replication: threeNodes, Fault: &wire.NodeFault{Kind: wire.FaultSpace}}, member("n3")
		c.change(&condition.Replication, n3)
		if after, _ := leaveAfter(condition, func(*Observation) {}, member("n2"), n3); (after > 0) != c.leaves || c.leaves && after < spaceDelay {
			t.Errorf("%s: got a departure after %v, want one: %t", name, after, c.leaves)
		}
	}
}

func TestStep_IgnoresReportsFromBeforeItsAnnouncement(t *testing.T) {
	n2, n3 := member("n2"), member("n3")
	n2.Votes = map[string]string{"n1": "slow"}
	announcedAt := (slowRounds + 1) * Round
	for lastRequest, want := range map[time.Duration]time.Duration{announcedAt - ms: 0, announcedAt: announcedAt + Round} {
		got, _ := leaveAfter(Condition{Replication: threeNodes}, func(o *Observation) {
			o.Reports.Add(epoch.Add(min(o.Began.Sub(epoch), lastRequest)), []Relayed{{Report: n3}})
		}, n2)
		if got != want {
			t.Errorf("n3's last report is from %v: got a departure after %v, want %v", lastRequest, got, want)
		}
	}
}

func TestStep_LeavesWithoutMajorityOnlyIfFailedOrStopping(t *testing.T) {
	const hung, slow = wire.FaultDisk, wire.FaultSlow
	for name, c := range map[string]struct {
		writing, peerDisk, peerSilence time.Duration
		failure                        *wire.NodeFault
		vote                           string
		state                          wire.NodeState
		want                           wire.FaultKind
	}{
		"damaged":              {failure: &wire.NodeFault{Kind: wire.FaultDamage}, want: wire.FaultDamage},
		"hung":                 {writing: HangTimeout, want: hung},
		"short stall":          {writing: HangTimeout - ms},
		"all disks stall":      {writing: HangTimeout, peerDisk: 3 * time.Second},
		"no recent reply":      {writing: HangTimeout, peerSilence: 3 * time.Second},
		"hung while stopping":  {writing: HangTimeout, peerDisk: HangTimeout, state: wire.NodeStopping, want: hung},
		"slow":                 {vote: "slow"},
		"slow while stopping":  {vote: "slow", state: wire.NodeStopping, want: slow},
		"healthy and stopping": {state: wire.NodeStopping},
	} {
		n2 := member("n2")
		n2.Votes = map[string]string{"n1": c.vote}
		_, got := leaveAfter(Condition{State: c.state, Replication: threeNodes, Failure: c.failure}, func(o *Observation) {
			o.Writing, o.Own.Disk = c.writing, c.writing
			o.Peers["n2"] = Peer{Sample: Sample{Disk: c.peerDisk}, RepliedAt: o.Began.Add(-c.peerSilence)}
		}, n2)
		if got != c.want {
			t.Errorf("%s: got the fault %q, want %q", name, got, c.want)
		}
	}
}

func TestLinkFault_SelectsExactlyOneEnd(t *testing.T) {
	states := []wire.NodeState{wire.NodeOnline, wire.NodeStarting}
	for i := range 8 {
		a, b, witness := member("n1"), member("n2"), member("n3")
		a.State, b.State, a.Unreachable, b.Unreachable = states[i/2%2], states[i%2], []string{"n2"}, []string{"n1"}
		want := 0 // the witness is in doubt, because the link is congested
		if i < 4 {
			want, witness.Votes = 1, map[string]string{"n1": "", "n2": ""}
		}
		got := 0
		for own, other := range map[*Report]*Report{a: b, b: a} {
			if linkFault(own, view{other.Name: {Report: other}, "n3": {Report: witness}}) != nil {
				got++
			}
		}
		if got != want {
			t.Errorf("%s and %s, votes %q: got %d ends that leave, want %d", a.State, b.State, witness.Votes, got, want)
		}
	}
}
