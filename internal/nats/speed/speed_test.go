package speed

import (
	"cmp"
	"encoding/json"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/wire"
)

const ms = time.Millisecond

var (
	epoch   = time.Unix(1000, 0)
	healthy = sample{Disk: 2 * ms, CPU: ms, Cores: 0.1, Capacity: 1}
)

func TestDetector_DistinguishesSlowFromBusy(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*comparison)
		want   string
	}{
		"equal nodes":               {func(*comparison) {}, ""},
		"slow disk":                 {func(c *comparison) { c.peer.Disk = 2000 * ms }, "its disk"},
		"disk below the floor":      {func(c *comparison) { c.peer.Disk = 200 * ms }, ""},
		"all disks slow":            {func(c *comparison) { c.peer.Disk, c.own.Disk = 2000*ms, 500*ms }, ""},
		"disk busy catching up":     {func(c *comparison) { c.peer.Disk, c.peer.Written = 2000*ms, 50<<20 }, ""},
		"small CPU quota":           {func(c *comparison) { c.peer.CPU = 80 * ms }, "its CPU"},
		"CPU without a load test":   {func(c *comparison) { c.peer.CPU, c.isLoaded = 80*ms, false }, ""},
		"busiest of equal quotas":   {func(c *comparison) { c.peer.CPU, c.peer.Cores, c.own.Capacity = 80*ms, 0.2, 0.3 }, ""},
		"busiest of large machines": {func(c *comparison) { c.peer.CPU, c.peer.Cores = 80*ms, 8 }, ""},
		"shared overloaded machine": {func(c *comparison) { c.peer.CPU, c.own.CPU = 80*ms, 30*ms }, ""},
		"slow link":                 {func(c *comparison) { c.link = 900 * ms }, "its link"},
		"distant node":              {func(c *comparison) { c.link = 200 * ms }, ""},
		"all links slow":            {func(c *comparison) { c.link, c.otherLinks = 2000*ms, 500*ms }, ""},
		"link without a third node": {func(c *comparison) { c.link, c.otherLinks = 900*ms, 0 }, ""},
		"link busy catching up":     {func(c *comparison) { c.link, c.peer.Received = 900*ms, 50<<20 }, ""},
		"link busy sending":         {func(c *comparison) { c.link, c.fromPeer = 900*ms, 50<<20 }, ""},
		"busy node replies late":    {func(c *comparison) { c.link, c.peer.CPU, c.peer.Cores = 900*ms, 80*ms, 2 }, ""},
	} {
		round := comparison{own: healthy, peer: healthy, link: ms, otherLinks: ms, isLoaded: true}
		c.change(&round)
		var d detector
		for range windowRounds {
			d.observe(round)
		}
		if got, _, _ := strings.Cut(d.finding(), " is slow"); got != c.want {
			t.Errorf("%s: got the finding %q, want %q", name, d.finding(), c.want)
		}
	}
}

func TestDetector_RequiresSustainedSlowness(t *testing.T) {
	for rounds, want := range map[string]bool{
		"SSSSSS": false, "SSSSSSS": true, "SSS.SSS.S": true, "S.S.S.S.S.S.S.S.S": false, "SSSSSSSSSS....": false,
	} {
		var d detector
		for _, round := range rounds {
			c := comparison{own: healthy, peer: healthy}
			if round == 'S' {
				c.peer.Disk = time.Second
			}
			d.observe(c)
		}
		if got := d.finding() != ""; got != want {
			t.Errorf("%s: got slow %t, want %t", rounds, got, want)
		}
	}
}

func TestMonitor_HungPeerIsNotSlow(t *testing.T) {
	hung, other := &peer{repliedAt: epoch}, &peer{trips: [channelCount]stopwatch{{last: ms}}}
	hung.trips[channelRaft].start(epoch)
	m := Monitor{own: healthy, peers: map[string]*peer{"hung": hung, "other": other}}
	for round := range 20 {
		other.repliedAt = epoch.Add(time.Duration(round) * roundInterval)
		if got := m.evaluatePeers(other.repliedAt, true); len(got) > 0 {
			t.Fatalf("round %d: got the findings %v, want none", round, got)
		}
	}
}

func TestMonitor_DetectsCongestionElsewhere(t *testing.T) {
	for link, want := range map[time.Duration]bool{ms: false, time.Hour: true} {
		m := Monitor{started: time.Now(), peers: map[string]*peer{}}
		data, _ := json.Marshal(pong{From: "third", Link: link, Ping: ping{Run: m.started.UnixNano()}})
		m.handlePong(&nats.Msg{Data: data})
		if got := m.IsCongestedElsewhere(); got != want {
			t.Errorf("round trip of %v: got %t, want %t", link, got, want)
		}
	}
}

func TestMonitor_LeavesWithoutPromisesOnlyIfHungOrStopping(t *testing.T) {
	const hung, slow = wire.FaultDisk, wire.FaultSlow
	for name, c := range map[string]struct {
		writing, peerDisk, peerSilence time.Duration
		isNamed, isStopping            bool
		want                           wire.FaultKind
	}{
		"hung":                  {writing: HangTimeout, want: hung},
		"short stall":           {writing: HangTimeout - ms},
		"all disks stall":       {writing: HangTimeout, peerDisk: 3 * time.Second},
		"no recent reply":       {writing: HangTimeout, peerSilence: 3 * time.Second},
		"hung while stopping":   {writing: HangTimeout, peerDisk: HangTimeout, isStopping: true, want: hung},
		"slow without promises": {isNamed: true},
		"slow while stopping":   {isNamed: true, isStopping: true, want: slow},
		"healthy and stopping":  {isStopping: true},
	} {
		m := Monitor{own: sample{Disk: c.writing}, disk: stopwatch{since: epoch.Add(-c.writing)}}
		m.peers = map[string]*peer{"other": {repliedAt: epoch.Add(-c.peerSilence), latest: pong{Sample: sample{Disk: c.peerDisk}}}}
		if c.isNamed {
			m.ballot.receive("other", vote{Reason: "slow"}, epoch)
		}
		if got := cmp.Or(m.departure(epoch, c.isStopping), new(wire.NodeFault)).Kind; got != c.want {
			t.Errorf("%s: got the fault %q, want %q", name, got, c.want)
		}
	}
}

func TestMonitor_ForgetsPeerThatHasRestarted(t *testing.T) {
	for run, wantForgotten := range map[int64]bool{1: false, 2: true} {
		m := Monitor{o: Options{Name: "self"}, peers: map[string]*peer{"slow": {vote: vote{Reason: "slow", Members: 3}}}}
		for _, run := range []int64{1, run} {
			data, _ := json.Marshal(ping{From: "slow", Run: run})
			m.handlePing(nil, &nats.Msg{Data: data})
		}
		if isFree, isKnown := m.Withdraw(), m.peers["slow"] != nil; isFree != wantForgotten || isKnown == wantForgotten {
			t.Errorf("run %d: got free to leave %t and measurements kept %t, want the peer forgotten: %t", run, isFree, isKnown, wantForgotten)
		}
	}
}

func TestCompareOnStandby_EndsBackoffForAnySlowPeer(t *testing.T) {
	for name, c := range map[string]struct {
		sample sample
		trip   time.Duration
		want   bool
	}{
		"healthy":   {healthy, ms, false},
		"slow disk": {sample{Disk: time.Second}, ms, true},
		"slow CPU":  {sample{CPU: 80 * ms}, ms, true},
		"slow link": {healthy, time.Second, true},
	} {
		m := Monitor{own: healthy, peers: map[string]*peer{
			"healthy": {latest: pong{Sample: healthy}, trips: [channelCount]stopwatch{channelPadded: {last: ms}}},
			"other":   {latest: pong{Sample: c.sample}, trips: [channelCount]stopwatch{channelPadded: {last: c.trip}}},
		}}
		if isFast, isNeeded := m.compareOnStandby(epoch); !isFast || isNeeded != c.want {
			t.Errorf("%s: got fast %t and needed %t, want true and %t", name, isFast, isNeeded, c.want)
		}
	}
}

func TestBallot_NeedsPromiseOfEveryMember(t *testing.T) {
	promise := vote{Reason: "slow", Members: 3}
	for name, c := range map[string]struct {
		votes            map[string]vote
		age              time.Duration
		isNamed, isSpare bool
	}{
		"unanimous":           {map[string]vote{"a": promise, "b": promise}, 0, true, true},
		"one disagrees":       {map[string]vote{"a": promise, "b": {}}, 0, false, false},
		"one is catching up":  {map[string]vote{"a": promise, "b": {Reason: "slow"}}, 0, true, false},
		"one is offline":      {map[string]vote{"a": promise}, 0, true, false},
		"two of five offline": {map[string]vote{"a": {Reason: "slow", Members: 5}, "b": {Reason: "slow", Members: 5}}, 0, true, false},
		"two members":         {map[string]vote{"a": {Reason: "slow", Members: 2}}, 0, true, false},
		"expired":             {map[string]vote{"a": promise, "b": promise}, voteLifetime, false, false},
	} {
		var b ballot
		for voter, v := range c.votes {
			b.receive(voter, v, epoch)
			b.receive(voter, promise, epoch.Add(-time.Second)) // an older vote arrives on a slower channel
		}
		if reason, isSpare := b.count(epoch.Add(c.age)); (reason != "") != c.isNamed || isSpare != c.isSpare {
			t.Errorf("%s: got the reason %q and spare %t, want named %t and spare %t", name, reason, isSpare, c.isNamed, c.isSpare)
		}
	}
}

// Two nodes find each other slow, and the third votes against both. The test tries every sequence of six steps.
func TestBallot_TwoNodesNeverLeaveTogether(t *testing.T) {
	const kinds, sequences = 5, 5 * 5 * 5 * 5 * 5 * 5
	departures := map[int]int{}
	for sequence := range sequences {
		var nodes [2]ballot
		var third ballot
		now, left := epoch, map[int]bool{}
		for rest := sequence; rest > 0; rest /= kinds {
			switch step, self := rest%kinds, rest%kinds%2; step {
			case 0, 1:
				if left[1-self] {
					continue // without it, neither voter makes a promise
				}
				nodes[1-self].observeRun("rival", 1)
				nodes[self].receive("rival", nodes[1-self].cast(now, "rival", vote{Reason: "slow", Members: 3}), now)
				third.observeRun(strconv.Itoa(self), 1)
				nodes[self].receive("third", third.cast(now, strconv.Itoa(self), vote{Reason: "slow", Members: 3}), now)
			case 2, 3:
				if _, isSpare := nodes[self].count(now); isSpare {
					left[self] = true
				}
			default:
				now = now.Add(voteLifetime / 2)
			}
		}
		departures[len(left)]++
	}
	if departures[2] > 0 || departures[1] == 0 {
		t.Errorf("got sequences by number of departures %v, want some with one and none with two", departures)
	}
}

// Both links of a congested node are slow, so it can mistake one peer for the cause.
func TestMonitor_SlowNodeLeavesDespiteItsOwnPromise(t *testing.T) {
	var m Monitor
	m.ballot.observeRun("a", 1)
	m.ballot.cast(epoch, "a", vote{Reason: "slow", Members: 3})
	for _, voter := range []string{"a", "b"} {
		m.ballot.receive(voter, vote{Reason: "slow", Members: 3}, epoch)
	}
	if m.departure(epoch, false) == nil || m.ballot.withdraw(epoch) {
		t.Error("got a node that stays although it is slow, or that may leave for another fault; want neither")
	}
}

type spareNode struct{ Node }

func (spareNode) CanReplace(string) (int, bool) { return 3, true }

// Node a finds b slow, and c receives no reply from b or a timely one.
func TestMonitor_RelaysPromiseAcrossCongestedLink(t *testing.T) {
	for name, ofB := range map[string]*peer{"silent": nil, "timely": {repliedAt: epoch}} {
		c := Monitor{o: Options{Name: "c", Node: spareNode{}}, peers: map[string]*peer{"a": {repliedAt: epoch, latest: pong{Suspect: "b"}}}}
		if ofB != nil {
			c.peers["b"] = ofB
		}
		c.ballot.observeRun("b", 1)
		c.secondSuspicion(epoch)
		a := Monitor{peers: map[string]*peer{"b": {vote: vote{Reason: "slow", Members: 3}}, "c": {repliedAt: epoch, latest: pong{Seconds: c.seconded}}}}
		a.ballot.observeRun("b", 1)
		var b Monitor
		b.ballot.receive("c", vote{}, epoch)
		b.ballot.receive("a", a.voteFor(epoch, "b"), epoch)
		if leaves, mayCLeave := b.departure(epoch, false) != nil, c.ballot.withdraw(epoch); leaves != (ofB == nil) || mayCLeave == leaves {
			t.Errorf("%s: b leaves: %t, and c may leave: %t; want %t and the opposite", name, leaves, mayCLeave, ofB == nil)
		}
	}
}

func TestKeepsUp_RevealsFaultsOfIdleNode(t *testing.T) {
	for name, c := range map[string]struct {
		own, peer     sample
		plain, padded time.Duration
		want          bool
	}{
		"recovered":           {healthy, healthy, ms, 10 * ms, true},
		"distant":             {healthy, healthy, 80 * ms, 700 * ms, true},
		"slow link":           {healthy, healthy, 5 * ms, 500 * ms, false},
		"small quota":         {sample{Capacity: 0.05}, healthy, ms, ms, false},
		"equal quotas":        {sample{Capacity: 0.2}, sample{Capacity: 0.3}, ms, ms, true},
		"disk near its floor": {sample{Disk: 200 * ms, Capacity: 1}, healthy, ms, ms, false},
		"all disks slow":      {sample{Disk: time.Second}, sample{Disk: time.Second}, ms, ms, true},
	} {
		if got := keepsUp(c.own, c.plain, c.padded, pong{Sample: c.peer}); got != c.want {
			t.Errorf("%s: got %t, want %t", name, got, c.want)
		}
	}
}

func TestBackoff_DoublesAndResets(t *testing.T) {
	var b Backoff
	now := epoch
	for _, seconds := range []int{30, 60, 120, 240, 480, 960, 960} {
		want := time.Duration(seconds) * time.Second
		b = b.Next(now)
		if got := b.Remaining(now.Add(-time.Hour)); got != want {
			t.Errorf("got %v, want %v", got, want)
		}
		now = now.Add(b.Delay + time.Minute)
	}
	if remaining, next := b.Remaining(now), b.Next(now.Add(relapseWindow)).Delay; remaining != 0 || next != minBackoff {
		t.Errorf("got %v remaining and then a delay of %v, want 0 and %v", remaining, next, minBackoff)
	}
}
