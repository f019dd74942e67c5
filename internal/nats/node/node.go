// Package node decides when a cluster node goes on standby and when it returns.
//
// Step makes every such decision, from the node's state, its observations and the time. The package performs no I/O and
// reads no clock, so its tests simulate whole clusters. docs/design/node-faults.md explains the rules.
package node

import (
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
)

const (
	// Round is the approximate time between two calls of Step.
	Round = time.Second
	// HangTimeout is how long a write may be in progress before the disk counts as hung.
	HangTimeout = 5 * time.Second
	// PeerLifetime is how long a peer stays in Measurements.Peers after its last reply.
	PeerLifetime = windowRounds * Round
)

// Observation is what a node has learned in one round.
type Observation struct {
	Measurements
	Condition
}

// Measurements are the results of a round of pings and test writes.
type Measurements struct {
	// Began is the time from which the node's replies carried the Report of its last Decision.
	Began time.Time
	Own   Sample
	// Writing is the duration of the test write that is in progress, or 0.
	Writing time.Duration
	Peers   map[string]Peer // by name
	Reports Directory
}

// Peer holds the measurements of another node that has replied within PeerLifetime.
type Peer struct {
	Sample    Sample
	RepliedAt time.Time
	// Plain and Padded are the round trip times of small pings and of those of a load test. A ping without a reply counts
	// with its duration so far.
	Plain, Padded time.Duration
	AwaitsPadded  bool // the last padded ping has no reply yet
	// OtherLinks is the TypicalLink from the peer to third nodes.
	OtherLinks time.Duration
	Received   float64 // from the peer, in bytes per second
}

// Condition holds the results of a node's checks of itself.
type Condition struct {
	State       wire.NodeState
	Replication Replication
	// Connected lists the nodes to which this one has a working connection.
	Connected []string
	// Failure is set if the node cannot store data. It keeps the node out of service, even if the quorum needs it.
	Failure *wire.NodeFault
	// Fault is set if the node should stay out of service while the cluster can spare it.
	Fault *wire.NodeFault
	// IsDamaged is set if other nodes must not rely on the data of this one.
	IsDamaged bool
	// IsLeaderless is set on standby if a store of the other nodes has no leader.
	IsLeaderless bool
}

// Action is a change of a node's role.
type Action uint8

// The values of Action.
const (
	Remain Action = iota
	Leave         // restart on standby
	Return        // end the standby and start JetStream
)

// Decision is what a node must do until the next Step.
type Decision struct {
	Action Action
	// Note is what the node must pass to OnStandby after Leave.
	Note Note
	// Report is what the node must send in its replies, before it sends its next pings.
	Report Report
	// Load is the size in bytes of the next round's test write and padded ping. It is 0 unless that round is a load test.
	Load int
	// Problem is what the cluster's status shows for the node, or nil.
	Problem *wire.NodeFault
	// HasFailedTest is set if the node has just failed its load test on standby.
	HasFailedTest bool
}

// Note is what a node remembers when it restarts on standby.
type Note struct {
	wire.NodeFault
	// Groups is the node's last Replication.Groups.
	Groups  [][]string `json:"groups,omitempty"`
	Backoff Backoff    `json:"backoff,omitzero"`
}

// State is what a node remembers from one Step to the next. Create it with InService or OnStandby.
type State struct {
	name, id string
	note     Note // of a node in service, only the Backoff is set
	rounds   int
	load     int // of the last Decision
	peers    map[string]peerState

	departure departure
	standby   standby
}

// InService returns the state of a node that starts JetStream. id is its Raft peer id, and backoff that of its last Note.
func InService(name, id string, backoff Backoff) State {
	return State{name: name, id: id, note: Note{Backoff: backoff}}
}

// OnStandby returns the state of a node that starts on standby.
func OnStandby(name, id string, note Note, now time.Time) State {
	s := State{name: name, id: id, note: note}
	if s.standby.testAt = now; hasBackoff(note.Kind) {
		s.standby.testAt = now.Add(note.Backoff.remaining(now))
	}
	return s
}

// Step ends a round. It returns the next state and the decision, and modifies neither s nor o.
func Step(s State, o *Observation, now time.Time) (State, Decision) {
	others := o.Reports.view(s.name, now)
	s.rounds++
	s.peers = s.evaluatePeers(o, others, now)
	d := Decision{Report: s.report(o)}
	if needsLoad(&d.Report, others) {
		d.Load = suspicionLoad
	}
	if s.note.Kind == "" {
		s.decideInService(&d, o, others, now)
	} else {
		s.decideOnStandby(&d, o, others, now)
	}
	s.load = d.Load
	return s, d
}
