package nodewatch

const (
	// minLeaveChecks and maxLeaveChecks bound the number of consecutive checks in a minority that precede
	// an attempt to leave. The number doubles with each attempt, because no majority may exist.
	minLeaveChecks = 2
	maxLeaveChecks = 16
	// shrinkChecks is the number of checks after which a smaller majority counts as the whole cluster.
	shrinkChecks = 60
)

// membership infers from the client addresses that a node announces whether the node reaches a
// majority. A node announces its own address and those of the nodes to which it has a route.
type membership struct {
	members []string // addresses of the whole cluster
	visible []string // addresses in the latest announcement
	// configured is the number of URLs that the client was given. It stands in for the cluster's size
	// if the first node is already isolated. The URLs may all name one node, so it is set to -1 once the
	// client has moved.
	configured int

	checks   int // since visible changed or an attempt to leave was due
	patience int // checks before the next attempt to leave; 0 before the first
}

// observe records an announcement. configured is the number of URLs that the client was given.
func (m *membership) observe(announced []string, configured int) {
	if len(announced) != len(m.visible) {
		m.checks = 0
	}
	m.visible = announced
	if len(announced) >= len(m.members) {
		m.members = announced
	}
	if m.configured == 0 && len(announced) > 0 {
		m.configured = configured
	}
}

func (m *membership) isMinority() bool {
	size := max(len(m.members), m.configured)
	return size > 1 && 2*len(m.visible) <= size
}

// tick records a check and reports whether the client should try to leave the node now.
func (m *membership) tick() bool {
	m.checks++
	if !m.isMinority() {
		m.patience = 0
		if m.checks >= shrinkChecks {
			m.members = m.visible
		}
		return false
	}
	if m.checks < max(m.patience, minLeaveChecks) {
		return false
	}
	m.checks, m.patience = 0, min(2*max(m.patience, minLeaveChecks), maxLeaveChecks)
	return true
}
