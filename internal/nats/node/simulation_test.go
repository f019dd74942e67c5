package node

import (
	"flag"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/x/testseed"
)

var simulatedRuns = flag.Uint64("runs", 2, "the number of simulated clusters of each layout in each test")

// layouts lists the replica sets of each cluster, beginning with that of all nodes.
var layouts = map[string][][]string{
	"3 nodes":            {{"n1", "n2", "n3"}},
	"5 nodes":            {{"n1", "n2", "n3", "n4", "n5"}},
	"5 nodes 3 replicas": {{"n1", "n2", "n3", "n4", "n5"}, {"n1", "n2", "n3"}, {"n3", "n4", "n5"}, {"n1", "n3", "n5"}},
}

// degradations are the ailments for which a running node leaves by choice.
var degradations = []ailment{fullDisk, slowDisk, slowCPU, slowLink, lossyLink, brokenTo}

// leaveTime is how long a bad node may stay in service, including the time for a healthy one to return first.
const leaveTime = 90 * time.Second

// simulate runs a test on new clusters of every layout. In each, a voluntary departure must not cost a quorum.
func simulate(t *testing.T, test func(c *cluster)) {
	t.Helper()
	first := testseed.Seed(t)
	for name, groups := range layouts {
		for seed := first; seed < first+*simulatedRuns; seed++ {
			t.Run(fmt.Sprintf("%s/%d", name, seed), func(t *testing.T) {
				c := newCluster(t, seed, groups)
				c.onLeave = c.checkDeparture
				c.run(c.between(time.Second, 20*time.Second))
				test(c)
			})
		}
	}
}

// hasMajority reports whether each store of h has a majority of other hosts for which counts returns true.
func (c *cluster) hasMajority(h *host, counts func(*host) bool) bool {
	return !slices.ContainsFunc(c.groupsOf(h), func(group []string) bool {
		remaining := slices.DeleteFunc(slices.Clone(c.hosts), func(other *host) bool {
			return other == h || !slices.Contains(group, other.name) || !counts(other)
		})
		return 2*len(remaining) <= len(group)
	})
}

// checkDeparture counts a host that has failed so recently that no report can show it yet. It makes no such allowance
// for a host that has left by choice.
func (c *cluster) checkDeparture(h *host, note Note) {
	if !c.hasMajority(h, func(other *host) bool { return other.isInService() || c.now.Sub(other.failedAt) < maxDelay+maxSilence }) {
		c.fatalf("%s cost a quorum when it left because %s", h.name, note.Detail)
	}
}

// isSound reports whether nothing is wrong with a host, and it is neither end of a broken link.
func (c *cluster) isSound(h *host) bool {
	return h.ailment == sound && !slices.ContainsFunc(c.hosts, func(other *host) bool { return c.isBroken(h, other) })
}

// checkBadNodesAreOut runs for d, during which the ailments do not change.
func (c *cluster) checkBadNodesAreOut(d time.Duration) {
	for end := c.now.Add(d); c.now.Before(end); c.run(Round) {
		for i, h := range c.hosts {
			isOut, canBeSpared := !h.isInService(), c.hasMajority(h, c.isSound)
			if h.ailment == brokenTo { // either end may leave
				other := c.hosts[(i+1)%len(c.hosts)]
				isOut, canBeSpared = isOut || !other.isInService(), c.canSpareEitherEnd(h, other)
			}
			if slices.Contains(degradations, h.ailment) && canBeSpared && !isOut {
				c.fatalf("%s is in service with a %s, although its stores have a healthy majority", h.name, h.ailment)
			}
		}
	}
}

func (c *cluster) canSpareEitherEnd(a, b *host) bool {
	isCounted := func(h *host) bool { return h == a || h == b || c.isSound(h) }
	isOnlyFault := b.ailment == sound && !slices.ContainsFunc(c.hosts, func(h *host) bool { return h != b && c.isBroken(a, h) })
	return isOnlyFault && c.hasMajority(a, isCounted) && c.hasMajority(b, isCounted)
}

// checkQuorums fails if a host stays on standby although it can write, and a store has no majority in service.
func (c *cluster) checkQuorums() {
	for _, h := range c.hosts {
		canHelp := h.process != nil && h.isOnStandby() && h.ailment != failingDisk && h.ailment != frozen
		hasPeer := slices.ContainsFunc(c.hosts, func(other *host) bool {
			return other != h && other.process != nil && other.ailment != frozen && !c.isBroken(h, other)
		})
		if canHelp && hasPeer && !c.hasMajority(h, (*host).isInService) {
			c.fatalf("%s is on standby although a quorum needs it", h.name)
		}
	}
}

// checkAllReturn repairs every host.
func (c *cluster) checkAllReturn() {
	for _, h := range c.hosts {
		c.afflict(h, sound)
	}
	c.run(30 * time.Second) // the votes against a repaired node can still send it to standby
	for end := c.now.Add(maxBackoff + 3*time.Minute); slices.ContainsFunc(c.hosts, func(h *host) bool { return !h.isInService() }); c.run(Round) {
		if c.now.After(end) {
			c.fatalf("a healthy node has not returned")
		}
	}
}

func (c *cluster) anyHost() *host { return c.hosts[c.random.IntN(len(c.hosts))] }

func TestSimulation_NoiseSendsNoNodeToStandby(t *testing.T) {
	simulate(t, func(c *cluster) {
		c.onLeave = func(h *host, _ Note) { c.fatalf("%s left without a fault", h.name) }
		for range 5 {
			h := c.anyHost()
			c.afflict(h, []ailment{crashed, stopping, frozen}[c.random.IntN(3)])
			c.run(c.between(ms, 20*time.Second))
			c.afflict(h, sound)
			c.run(c.between(5*time.Second, time.Minute))
		}
	})
}

// Of the 30 s that a single fault may stall a cluster, the elections and the failover of shards need about 10 s.
func TestSimulation_SingleFaultLeavesWithin20Seconds(t *testing.T) {
	for _, a := range degradations {
		t.Run(string(a), func(t *testing.T) {
			simulate(t, func(c *cluster) {
				c.isQuiet = true
				c.run(10 * time.Second)
				c.afflict(c.anyHost(), a)
				c.run(20 * time.Second)
				c.checkBadNodesAreOut(Round)
			})
		})
	}
}

func TestSimulation_SingleFaultLeavesOnce(t *testing.T) {
	for _, a := range degradations {
		t.Run(string(a), func(t *testing.T) {
			simulate(t, func(c *cluster) {
				c.afflict(c.anyHost(), a)
				c.run(leaveTime)
				c.checkBadNodesAreOut(2 * time.Minute)
				c.checkAllReturn()
				departures := 0
				for _, h := range c.hosts {
					departures += h.departures
				}
				if departures != 1 {
					c.fatalf("got %d departures, want 1", departures)
				}
			})
		})
	}
}

func TestSimulation_BadNodeLeavesWhileAnotherIsDown(t *testing.T) {
	simulate(t, func(c *cluster) {
		c.afflict(c.hosts[1], crashed)
		bad := c.hosts[len(c.hosts)/2+1] // it shares a store with the crashed node only on three nodes
		c.afflict(bad, slowDisk)
		c.run(30 * time.Second)
		if want := len(c.hosts) == 3; bad.isInService() != want {
			c.fatalf("got %s in service: %t, want %t", bad.name, !want, want)
		}
	})
}

// Faults begin and end in bursts, often at the same moment.
func TestSimulation_RandomFaults(t *testing.T) {
	ailments := slices.Concat(degradations, []ailment{crashed, stopping, frozen, failingDisk}, slices.Repeat([]ailment{sound}, 10))
	simulate(t, func(c *cluster) {
		for range 4 {
			for range 1 + c.random.IntN(8) {
				c.afflict(c.anyHost(), ailments[c.random.IntN(len(ailments))])
				c.run(c.between(0, []time.Duration{ms, 3 * time.Second, 15 * time.Second}[c.random.IntN(3)]))
			}
			c.run(leaveTime)
			c.checkQuorums()
			c.checkBadNodesAreOut(time.Minute)
		}
		c.checkAllReturn()
	})
}

// More nodes than the cluster can spare have the same fault, with every offset between them.
func TestSimulation_SimultaneousFaultsKeepQuorum(t *testing.T) {
	simulate(t, func(c *cluster) {
		for range 4 {
			for _, i := range c.random.Perm(len(c.hosts))[:len(c.hosts)/2+1] {
				c.afflict(c.hosts[i], []ailment{fullDisk, slowDisk, slowCPU, brokenTo}[c.random.IntN(4)])
				c.run(c.between(0, 6*time.Second))
			}
			c.run(30 * time.Second)
			c.checkAllReturn()
		}
	})
}

// Only the backoff keeps such a node out: in 20 minutes it returns after 30 s, and after 1, 2, 4 and 8 minutes.
func TestSimulation_HiddenFaultReturnsEverLessOften(t *testing.T) {
	simulate(t, func(c *cluster) {
		h := c.anyHost()
		c.afflict(h, loadedDisk)
		c.run(20 * time.Minute)
		if h.returns > 5 || h.isInService() {
			c.fatalf("got %d returns and %s in service: %t, want at most 5 and standby", h.returns, h.name, h.isInService())
		}
	})
}
