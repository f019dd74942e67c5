package lease

import (
	"testing"
	"time"
)

// timeline drives the view of instance "self" through a fault at second 10. Until then, "self" and
// "peer" renew and send a beacon every second. The peer renews just after "self" has read the table.
type timeline struct {
	ownBeacons, peerBeacons bool // continue after the fault
	unannounced             bool // the announcement of the peer's last heartbeat is lost
	unreadableUntil         int64
	extension, ownExtension time.Duration
	standbyAt               int64 // when the node of the peer reports standby
}

// expiry returns the first second at which the peer counts as failed.
func (c timeline) expiry() int64 {
	const fault = 10
	view, heartbeat := newPeerView("self", DefaultTTL), uint64(1)
	for second := int64(1); second < 60; second++ {
		now, healthy := time.Unix(second, 0), second <= fault
		readable := healthy || second >= c.unreadableUntil
		if readable || c.ownBeacons {
			view.observeBeacon(now, "self", 0)
		}
		if readable && view.expired(now, map[string]holder{"peer": {heartbeat, c.extension.Milliseconds()}}, c.ownExtension)["peer"] {
			return second
		}
		if healthy || c.peerBeacons {
			view.observeBeacon(now, "peer", 0)
		}
		if second == c.standbyAt {
			view.observeStandby(now, "peer")
		}
		if healthy {
			heartbeat++
		}
		if second < fault || second == fault && !c.unannounced {
			view.observeBeacon(now, "peer", heartbeat)
		}
	}
	return -1
}

func TestPeerView_Expiry(t *testing.T) {
	for name, c := range map[string]struct {
		timeline timeline
		want     int64
	}{
		"peer crashes":                         {timeline{ownBeacons: true}, 15},
		"lease runs out during an election":    {timeline{ownBeacons: true, unreadableUntil: 19}, 19},
		"short election does not cut a lease":  {timeline{ownBeacons: true, unreadableUntil: 14}, 15},
		"unannounced heartbeat gets its lease": {timeline{ownBeacons: true, unannounced: true, unreadableUntil: 19}, 24},
		"live peer may renew after election":   {timeline{ownBeacons: true, peerBeacons: true, unreadableUntil: 19}, 24},
		"beacons do not replace heartbeats":    {timeline{ownBeacons: true, peerBeacons: true}, 15},
		"own pause does not expire the peer":   {timeline{unreadableUntil: 30}, 35},
		"extended lease is respected":          {timeline{ownBeacons: true, peerBeacons: true, extension: 20 * time.Second}, 35},
		"silence limits an extension":          {timeline{ownBeacons: true, extension: 85 * time.Second}, 25},
		"silence respects a short extension":   {timeline{ownBeacons: true, extension: 3 * time.Second}, 18},
		"own pause is no silence of the peer":  {timeline{extension: 85 * time.Second, unreadableUntil: 30}, 45},
		"standby ends an extension":            {timeline{ownBeacons: true, extension: 20 * time.Second, standbyAt: 12}, 15},
		"standby dates a heartbeat":            {timeline{ownBeacons: true, unannounced: true, unreadableUntil: 19, standbyAt: 18}, 19},
		"node may have left standby":           {timeline{ownBeacons: true, unannounced: true, unreadableUntil: 19, standbyAt: 12}, 24},
		"earlier standby is forgotten":         {timeline{ownBeacons: true, extension: 20 * time.Second, standbyAt: 5}, 25},
		"live peer gets the own extension":     {timeline{ownBeacons: true, peerBeacons: true, ownExtension: 20 * time.Second}, 35},
		"silent peer gets a part of it":        {timeline{ownBeacons: true, ownExtension: 20 * time.Second}, 25},
	} {
		if got := c.timeline.expiry(); got != c.want {
			t.Errorf("%s: got expiry at second %d, want %d", name, got, c.want)
		}
	}
}

// The holder's beacons stop arriving at second 20. Those of its peer arrive for up to 4 s longer.
func TestPeerView_HolderStopsBeforeSilentLeaseIsTaken(t *testing.T) {
	const partition, extension = 20, 85 * time.Second
	for renewed := int64(1); renewed <= partition; renewed++ {
		for oneWay := range int64(5) {
			own, other := newPeerView("holder", DefaultTTL), newPeerView("other", DefaultTTL)
			table := map[string]holder{"holder": {1, extension.Milliseconds()}}
			for second, isTaken := renewed, false; !isTaken; second++ {
				now := time.Unix(second, 0)
				own.observeBeacon(now, "holder", 0)
				other.observeBeacon(now, "other", 0)
				if second <= partition {
					other.observeBeacon(now, "holder", 0)
				}
				if second <= partition+oneWay {
					own.observeBeacon(now, "other", 0)
				}
				isTaken = other.expired(now, table, 0)["holder"]
				isHeld := time.Duration(second-renewed)*time.Second < DefaultTTL+own.usableExtension(now, extension)
				if isTaken && isHeld || second <= partition && !isHeld || isTaken != (second == partition+15) {
					t.Fatalf("renewed at %d, %d s one way: got held %t and taken %t at second %d, want a takeover at 35 after the holder has stopped",
						renewed, oneWay, isHeld, isTaken, second)
				}
			}
		}
	}
}

func TestPeerView_TracksLiveAndSilentPeers(t *testing.T) {
	view := newPeerView("self", DefaultTTL)
	for second, c := range []struct {
		instances map[string]holder
		alive     int
		silent    bool
	}{
		{map[string]holder{"peer": {Heartbeat: 1}}, 0, false}, // a heartbeat that never changed may be left over from a crash
		{map[string]holder{"peer": {Heartbeat: 2}}, 1, true},
		{nil, 0, false},
	} {
		now := time.Unix(int64(second), 0)
		view.expired(now, c.instances, 0)
		if alive, silent := view.countAlive(), view.anySilent(now); alive != c.alive || silent != c.silent {
			t.Errorf("second %d: got %d alive and silent %t, want %d and %t", second, alive, silent, c.alive, c.silent)
		}
	}
}

func TestPeerView_WaitsLongerForPeerThatLosesWrites(t *testing.T) {
	v, began := newPeerView("self", DefaultTTL), time.Now()
	for second := range uint64(16) {
		now := began.Add(time.Duration(second) * time.Second)
		v.observeBeacon(now, "self", 0)
		v.observeBeacon(now, "peer", 1+second)
		if got, want := v.expired(now, map[string]holder{"peer": {Heartbeat: 1}}, 0)["peer"], second == 15; got != want {
			t.Errorf("after %d s: got expired=%t, want %t", second, got, want)
		}
	}
}
