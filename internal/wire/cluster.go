package wire

import "time"

// NodeRemoveRequest names the node to remove, as ClusterStatus lists it.
type NodeRemoveRequest struct {
	Node string `json:"node" audit:"node"`
}

// VerifyRequest is the position of a verification. The zero value starts one.
type VerifyRequest struct {
	Store string `json:"store,omitempty"`
	// From and Until are the first and last stream sequences that remain. Both are 0 at the start of a store.
	From  uint64 `json:"from,omitempty"`
	Until uint64 `json:"until,omitempty"`
}

// VerifyReply is the result for one part of a store, of at most about 64 MiB per replica.
type VerifyReply struct {
	Store string `json:"store"`
	// Bytes is the size of one replica of the whole store.
	Bytes uint64 `json:"bytes"`
	// Percent is how much of the store has been read, from 0 to 100.
	Percent int `json:"percent"`
	// Problems describes each replica that is damaged, incomplete, missing or different from the others.
	Problems []string `json:"problems,omitempty"`
	// Next continues the verification. It is nil after the last part.
	Next *VerifyRequest `json:"next,omitempty"`
}

// Health is the overall condition of a cluster.
type Health string

// The values of Health.
const (
	// HealthOK means that all nodes are online, all replicas are complete, no damage is known and all shards are served.
	HealthOK Health = "healthy"
	// HealthDegraded means that stopping a node now could interrupt the mesh.
	HealthDegraded Health = "degraded"
	// HealthUnavailable means that the cluster or one of its stores has no leader or no quorum.
	HealthUnavailable Health = "unavailable"
	// HealthUnknown means that no registry responded, and that the caller may not query the nodes itself.
	HealthUnknown Health = "unknown"
)

// ClusterStatus describes the NATS servers (nodes) of a mesh and the data on them. A mesh on a single
// server is a cluster of one node.
type ClusterStatus struct {
	Health Health `json:"health"`
	// Problems lists the reasons why Health is not HealthOK, most serious first.
	Problems []string `json:"problems,omitempty"`
	// WrongClocks holds those Problems that name the clock of a separate service or of an external NATS server.
	WrongClocks []string `json:"wrong_clocks,omitempty"`
	// ToleratedFailures is the number of further nodes that can fail, whichever they are, while every store keeps a
	// majority of current replicas. It is nil if Health is HealthUnknown, or if release 0.4 has reported the status.
	ToleratedFailures *int `json:"tolerated_failures,omitempty"`
	// External is true if Waybill does not run the NATS servers. Nodes then lists only the servers
	// that hold a replica, and MetaLeader is unknown.
	External bool `json:"external,omitempty"`
	// MetaLeader is the node that manages JetStream's membership and stream placement. It is empty if
	// there is none, if it is unknown, and on a single server.
	MetaLeader string            `json:"meta_leader,omitempty"`
	Nodes      []ClusterNode     `json:"nodes"`
	Stores     []ClusterStore    `json:"stores"`
	Instances  []ClusterInstance `json:"instances"`
}

// NodeState is the stage of a node's lifecycle.
type NodeState string

// The values of NodeState.
const (
	NodeStarting NodeState = "starting" // it has not joined the cluster or is not ready yet
	NodeOnline   NodeState = "online"
	NodeStopping NodeState = "stopping" // it is passing its work to other nodes
	NodeStandby  NodeState = "standby"  // it has a NodeFault, and neither votes, leads nor serves clients
	NodeOffline  NodeState = "offline"  // it is stopped, or no node has a connection to it
	// NodeUnresponsive is a node that did not report in time, and is not known to be offline.
	NodeUnresponsive NodeState = "unresponsive"
)

// ClusterNode is one NATS server. The address and versions are empty if they are unknown.
type ClusterNode struct {
	// Name is the server's name, or its JetStream peer id if no running server knows the name.
	Name        string    `json:"name"`
	State       NodeState `json:"state"`
	Address     string    `json:"address,omitempty"` // the URL for clients
	NATSVersion string    `json:"nats_version,omitempty"`
	Version     string    `json:"version,omitempty"` // of Waybill
	// Fault is nil unless the node has detected a problem.
	Fault *NodeFault `json:"fault,omitempty"`
	// RepairedAt is when the node last set damaged data aside. It is zero if the node had no such data at its start.
	RepairedAt time.Time `json:"repaired_at,omitzero"`
	// Certificates holds the expiry times of the node's TLS certificates: "server" for clients, and "node" for peers.
	Certificates map[string]time.Time `json:"certificates,omitempty"`
}

// FaultKind is the cause of a NodeFault.
type FaultKind string

// The values of FaultKind.
const (
	FaultDamage FaultKind = "damage" // stored data is corrupt, missing or different from the other replicas
	FaultSpace  FaultKind = "space"  // the disk is nearly full
	FaultDisk   FaultKind = "disk"   // a write has failed or does not complete
	FaultLink   FaultKind = "link"   // the node cannot reach another running node
	FaultSlow   FaultKind = "slow"   // its disk, CPU or link is much slower than those of the other nodes
	FaultClock  FaultKind = "clock"  // its clock disagrees with those of the other nodes
)

// NodeFault is a problem that a node has detected itself.
type NodeFault struct {
	Kind FaultKind `json:"kind"`
	// Detail names the file, the free space, the link or the measurement.
	Detail string `json:"detail"`
}

// Impairs reports whether the fault affects the node's work. A nil fault does not, and neither does a wrong clock,
// because the node uses the mesh time.
func (f *NodeFault) Impairs() bool { return f != nil && f.Kind != FaultClock }

// ClusterStore is one JetStream stream of the mesh. A KV bucket is a stream too.
type ClusterStore struct {
	Name string `json:"name"`
	// Service and Shards describe a stream that holds the messages of that many shards of a service.
	// They are empty for other stores.
	Service string `json:"service,omitempty"`
	Shards  int    `json:"shards,omitempty"`
	// Leader is the node that accepts the store's writes. It is empty if no leader responded.
	Leader string `json:"leader,omitempty"`
	// Replicas lists the copies of the store, including the leader's, ordered by node.
	Replicas []Replica `json:"replicas"`
	// WantReplicas is the configured number of copies.
	WantReplicas int `json:"want_replicas"`
	// Moving is true while a copy is being moved to another node.
	Moving bool `json:"moving,omitempty"`
}

// ReplicaState is the condition of one copy of a store.
type ReplicaState string

// The values of ReplicaState.
const (
	ReplicaCurrent ReplicaState = "current"
	ReplicaLagging ReplicaState = "lagging" // its node is running, but the copy is not known to be current
	ReplicaOffline ReplicaState = "offline"
)

// Replica is one copy of a store.
type Replica struct {
	Node  string       `json:"node"`
	State ReplicaState `json:"state"`
	// Lag is the number of writes that the copy lacks. A current copy under load lacks a few.
	Lag uint64 `json:"lag"`
}

// ClusterInstance is a service instance that responded.
type ClusterInstance struct {
	Service  string   `json:"service"`
	Instance string   `json:"instance"`
	Version  string   `json:"version"`
	Ready    bool     `json:"ready"`
	Shards   []string `json:"shards,omitempty"` // the shards that it owns, such as router-03
}
