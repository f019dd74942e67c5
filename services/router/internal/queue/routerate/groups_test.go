package routerate

import (
	"math"
	"testing"
	"time"
)

func TestGroups_ShareTheirRateThroughFailovers(t *testing.T) {
	m := newMesh(t, "5/1s")
	for range 4 {
		m.addShard().addGroup(1, endless)
	}
	m.shards[0].addGroup(2, endless)
	m.advance(20 * time.Second)
	for group := range m.byGroup {
		m.wantBetween("starts of a group", len(m.byGroup[group]), 93, 100)
	}
	m.wantBetween("writes", m.writes, 1, 1)
	for _, isClean := range []bool{false, true, false} {
		m.failOver(isClean)
		m.wantBetween("starts of both groups after a failover", m.advance(10*time.Second), 70, 100)
	}
	m.checkLimit()
}

func TestGroups_CleanRestartDelaysOnlyThoseWithUnfinishedIntervals(t *testing.T) {
	for groups, wantNew := range map[int]int{maxRecordedGroups: 1, maxRecordedGroups + 1: 0} {
		m := newMesh(t, "1/1h")
		s := m.addShard()
		for i := range uint64(groups) {
			s.addGroup(math.MaxUint64-i, 1)
		}
		m.wantBetween("starts", m.advance(time.Minute), groups, groups)
		m.failOver(true)
		m.failOver(true)
		old, added := s.addGroup(math.MaxUint64, 1), s.addGroup(1, 1)
		m.advance(58 * time.Minute)
		m.wantBetween("starts of a group with an interval", old.started, 0, 0)
		m.wantBetween("starts of a new group", added.started, wantNew, wantNew)
		m.advance(3 * time.Minute)
		m.wantBetween("starts after the interval", old.started+added.started, 2, 2)
	}
}

func TestGroups_ThrottledOnesRepeatFewDemandsAndIdleOnesEnd(t *testing.T) {
	const groups = 10_000
	m := newMesh(t, "1/30s")
	s := m.addShard()
	for i := range uint64(groups) {
		s.addGroup(i, 2)
	}
	m.wantBetween("first starts", m.advance(time.Second), groups, groups)
	m.messages = 0
	m.advance(25 * time.Second)
	m.wantBetween("demands and replies per second", m.messages/25, 0, 2000)
	m.wantBetween("second starts", m.advance(6*time.Second), groups, groups)
	m.advance(35 * time.Second)
	m.wantBetween("lines and buckets", len(s.requester.limits[testKey].lines)+len(m.owner().issuer.limits[testKey].buckets), 0, 0)
	m.advance(2 * time.Minute)
	m.wantBetween("records, limits and timers", len(m.records)+len(m.owner().issuer.limits)+len(m.events), 0, 0)
	m.wantBetween("writes", m.writes, 2, 2)
	m.checkLimit()
}

func TestGroups_BeyondTheBoundWait(t *testing.T) {
	m := newMesh(t, "1/10s")
	s := m.addShard()
	known := s.addGroup(0, 2)
	m.advance(time.Second)
	l, filler := m.owner().issuer.limits[testKey], new(bucket)
	for i := range uint64(maxGroups - 1) {
		l.buckets[i+1] = filler
	}
	added := s.addGroup(maxGroups, 1)
	m.advance(15 * time.Second)
	m.wantBetween("starts of a known group", known.started, 2, 2)
	m.wantBetween("starts of a further group", added.started, 0, 0)
	m.advance(15 * time.Second)
	m.wantBetween("starts of a further group once a bucket has ended", added.started, 1, 1)
}
