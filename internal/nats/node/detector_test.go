package node

import (
	"strings"
	"testing"
	"time"
)

const ms = time.Millisecond

var (
	epoch   = time.Unix(1000, 0)
	healthy = Sample{Disk: 2 * ms, CPU: ms, Cores: 0.1, Capacity: 1}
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

func TestDetector_AbstainsAfterRepeatedDelays(t *testing.T) {
	for rounds, want := range map[string]bool{"": true, ".": false, "S": true, "...S": false, "..SS": true, "SS...": false} {
		var d detector
		for _, round := range rounds {
			c := comparison{own: healthy, peer: healthy, otherLinks: ms}
			if round == 'S' {
				c.link = time.Second
			}
			d.observe(c)
		}
		if got := d.isInDoubt(); got != want {
			t.Errorf("%q: got in doubt %t, want %t", rounds, got, want)
		}
	}
}
