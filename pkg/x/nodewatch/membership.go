package nodewatch

import (
	"maps"
	"slices"
)

const (
	// minLeaveChecks and maxLeaveChecks bound the number of consecutive checks in a minority that precede
	// an attempt to leave. The number doubles with each attempt, because no majority may exist.
	minLeaveChecks = 2
	maxLeaveChecks = 16
	// withdrawnChecks is the number of checks for which a withdrawn address counts as unreachable, even if
	// it is announced again. A node that can receive but not send keeps opening routes that never work.
	withdrawnChecks = 5
	// shrinkChecks is the number of checks after which a smaller majority counts as the whole cluster.
	shrinkChecks = 60
)

// membership infers from the client addresses that a node announces whether the node reaches a
// majority. A node announces its own address and those of the nodes to which it has a route. Waybill's own nodes
// disconnect their clients when they are isolated, but stock NATS servers do not.
type membership struct {
	exists    bool           // false on a single server
	members   []string       // addresses of the whole cluster
	announced []string       // addresses in the latest announcement
	withdrawn map[string]int // remaining checks for which an address counts as unreachable
	// configured is the number of URLs that the client was given. It stands in for the cluster's size
	// if the first node is already isolated. The URLs may all name one node, so it is set to -1 once the
	// client has moved.
	configured int
	// wasMinorityAtConnect is set if the node was already in a minority when it greeted the client.
	wasMinorityAtConnect bool

	stableChecks   int // since the last announcement
	minorityChecks int // consecutive checks in a minority since an attempt to leave was due
	patience       int // checks before the next attempt to leave; 0 before the first
}

// connect records the first announcement of a connection. configured is the number of URLs that the client was given.
func (m *membership) connect(announced []string, configured int) {
	m.exists = true
	m.announced, m.withdrawn, m.minorityChecks = nil, map[string]int{}, 0
	if m.configured == 0 && len(announced) > 0 {
		m.configured = configured
	}
	m.observe(announced)
	m.wasMinorityAtConnect = m.isMinority()
}

// observe records an announcement.
func (m *membership) observe(announced []string) {
	for _, address := range m.announced {
		if !slices.Contains(announced, address) {
			m.withdrawn[address] = withdrawnChecks
		}
	}
	m.announced, m.stableChecks = announced, 0
	if len(announced) >= len(m.members) {
		m.members = announced
	}
}

// reached returns the addresses of the nodes that the connected node reaches, including its own.
func (m *membership) reached() []string {
	return slices.DeleteFunc(slices.Clone(m.announced), func(address string) bool { return m.withdrawn[address] > 0 })
}

func (m *membership) isMinority() bool {
	size := max(len(m.members), m.configured)
	return size > 1 && len(m.announced) > 0 && 2*len(m.reached()) <= size
}

// The order in which a reconnect dials addresses.
const (
	rankConfigured = iota
	rankBalancer   // the previous address, if it may be that of a load balancer
	rankAnnounced
	rankFailed // the previous node, and the others of its minority
)

// rank returns the position of an address in a reconnect. previous is the address of the lost connection.
func (m *membership) rank(address, previous string, configured []string) int {
	switch {
	case address == previous && !slices.Contains(m.members, address) && !m.wasMinorityAtConnect:
		return rankBalancer
	case address == previous, m.isMinority() && slices.Contains(m.reached(), address):
		return rankFailed
	case slices.Contains(configured, address):
		return rankConfigured
	default:
		return rankAnnounced
	}
}

// tick records a check and reports whether the client should leave the node now.
func (m *membership) tick() bool {
	maps.DeleteFunc(m.withdrawn, func(_ string, remaining int) bool { return remaining == 1 })
	for address := range m.withdrawn {
		m.withdrawn[address]--
	}
	m.stableChecks++
	if !m.isMinority() {
		m.minorityChecks, m.patience = 0, 0
		if m.stableChecks >= shrinkChecks {
			m.members = m.announced
		}
		return false
	}
	m.minorityChecks++
	if m.minorityChecks < max(m.patience, minLeaveChecks) {
		return false
	}
	m.minorityChecks, m.patience = 0, min(2*max(m.patience, minLeaveChecks), maxLeaveChecks)
	return true
}
