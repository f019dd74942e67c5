package wire

import "time"

// BrokerState is the lifecycle state of a broker.
type BrokerState string

// Broker states.
const (
	BrokerActive   BrokerState = "active"   // accepts the messages routed to it
	BrokerDraining BrokerState = "draining" // accepts no new messages but delivers its backlog
	BrokerRetired  BrokerState = "retired"  // no longer used
)

// Broker is a named broker in Config.Brokers.
type Broker struct {
	Adapter
	State BrokerState `json:"state"`
}

// Route assigns the queues and topics whose names match Pattern to a broker. Names have the form
// /queue/<execution>/<route>, /topic/<topic> or /jobs/<queue>. In a pattern, * matches any
// characters except "/" and ".", and ** matches any characters.
type Route struct {
	Pattern string `json:"pattern"`
	Broker  string `json:"broker"`
}

// PlacedBroker is a remote broker in a Placement, the mapping of queues to brokers.
type PlacedBroker struct {
	// ID is the permanent identifier under which shards store their metadata about the broker.
	ID string `json:"id"`
	// Name is the display name.
	Name    string      `json:"name"`
	Adapter Adapter     `json:"adapter"`
	State   BrokerState `json:"state"` // active or draining
	// Address is the broker's location without credentials. Equal addresses identify the same
	// broker.
	Address string `json:"address"`
	// Replaced reports that the configuration no longer refers to the broker. It is retired once it
	// is empty.
	Replaced bool `json:"replaced,omitempty"`
}

// Placement maps queues and topics to brokers. BrokerBuiltin denotes the mesh's own storage.
type Placement struct {
	// Revision increases with each change.
	Revision uint64         `json:"revision"`
	Brokers  []PlacedBroker `json:"brokers,omitempty"`
	// Routes refer to brokers by ID. Adapter is the ID of the broker for names that match no route.
	Routes  []Route `json:"routes,omitempty"`
	Adapter string  `json:"adapter"`
}

// PrepareReply confirms that a router can apply a Placement and is connected to all of its active
// brokers.
type PrepareReply struct {
	Instance string `json:"instance"`
	// Duplicates lists the pairs of brokers that the router found to be identical.
	Duplicates []DuplicateBroker `json:"duplicates,omitempty"`
}

// DuplicateBroker holds the IDs of two brokers in a Placement that reach the same queues, possibly
// through different addresses.
type DuplicateBroker struct {
	ID    string `json:"id"`
	Other string `json:"other"`
}

// BrokersRequest lists the brokers that a router knows. If Count is set, the router also counts
// each broker's messages for the shards that it owns.
type BrokersRequest struct {
	Count bool `json:"count,omitempty"`
	// ID selects a single broker.
	ID string `json:"id,omitempty"`
}

// BrokersPage is one router's reply to BrokersRequest.
type BrokersPage struct {
	ShardCoverage
	Instance string       `json:"instance"`
	Revision uint64       `json:"revision"` // Placement.Revision
	Brokers  []BrokerInfo `json:"brokers"`
}

// BrokerInfo describes a broker for operators.
type BrokerInfo struct {
	ID       string      `json:"id"`
	Name     string      `json:"name"`
	Kind     string      `json:"kind"`
	State    BrokerState `json:"state"`
	Address  string      `json:"address,omitempty"`  // location without credentials
	Version  string      `json:"version,omitempty"`  // the server's release; empty if unknown
	Replaced bool        `json:"replaced,omitempty"` // no longer in the configuration; retired once empty
	Routes   []string    `json:"routes,omitempty"`   // name patterns routed to the broker; "**" for the default broker
	// UnavailableReason explains why the broker cannot be used. Since is the start of the outage.
	UnavailableReason string    `json:"unavailable_reason,omitempty"`
	Since             time.Time `json:"since,omitzero"`
	// Counted reports whether the following counts were collected. Queues is the number of queues
	// that were used on the broker and not deleted. Ready, Delayed, InFlight and Dead count their
	// messages; InFlight counts those that routers hold.
	Counted  bool  `json:"counted"`
	Queues   int   `json:"queues"`
	Ready    int64 `json:"ready"`
	Delayed  int64 `json:"delayed"`
	InFlight int64 `json:"in_flight"`
	Dead     int64 `json:"dead"`
	// PendingOps is the number of unconfirmed publishes plus the number of queues that remain to be
	// unbound from their topics.
	PendingOps int64 `json:"pending_ops,omitempty"`
	// UnreconciledQueues is the number of queues whose counters do not confirm that the broker is
	// empty. Missing is the number of their messages confirmed as lost. Either prevents the broker
	// from being retired. They are set only for a draining broker that reports no messages.
	UnreconciledQueues int   `json:"unreconciled_queues,omitempty"`
	Missing            int64 `json:"missing,omitempty"`
	// Warnings describe broker settings, changed while the mesh was running, that can lose, delay
	// or block messages, and an untested Version. Each includes a remedy.
	Warnings []string `json:"warnings,omitempty"`
}

// Stored returns the number of messages that the broker is known to hold.
func (b *BrokerInfo) Stored() int64 { return b.Ready + b.Delayed + b.InFlight + b.Dead }

// BrokerStats holds a router's last polled message counts for its queues on one broker. Messages
// that routers hold are excluded.
type BrokerStats struct {
	Up      bool  `json:"up"` // the broker is available
	Ready   int64 `json:"ready"`
	Delayed int64 `json:"delayed"` // messages awaiting a retry
	Dead    int64 `json:"dead"`
	// UnpolledQueues is the number of queues whose last poll failed or that have not been polled
	// yet. They contribute their previous counts, if any.
	UnpolledQueues int64 `json:"unpolled_queues,omitempty"`
}

// Add combines the stats of two routers that own different queues. Up is true only if it is true
// for both.
func (b BrokerStats) Add(o BrokerStats) BrokerStats {
	return BrokerStats{b.Up && o.Up, b.Ready + o.Ready, b.Delayed + o.Delayed, b.Dead + o.Dead, b.UnpolledQueues + o.UnpolledQueues}
}

// Verbs under SubjectRouterShard that inspect and change messages on remote brokers. They have no
// responders if the mesh has no remote broker.
const (
	// VerbDelayedCount counts the messages that await a retry on remote brokers: QueuesRequest → BrokerDelayedReply.
	VerbDelayedCount = "delayed-count"
	// VerbDelayedPurge deletes all of those messages: QueuesRequest → BrokerDelayedReply.
	VerbDelayedPurge = "delayed-purge"
	// VerbBrokerHistory searches remote brokers for a message: HistoryRequest → BrokerHistory.
	VerbBrokerHistory = "broker-history"
)

// BrokerDelayedReply gives the number of a shard's delayed messages on remote brokers that were counted or deleted.
type BrokerDelayedReply struct {
	Count int64 `json:"count"`
	// Unpurgeable is the part of a count that the brokers cannot delete before it is due.
	Unpurgeable int64 `json:"unpurgeable,omitempty"`
	// UnavailableBrokers lists the brokers that could not be queried, each with the reason.
	UnavailableBrokers []string `json:"unavailable_brokers,omitempty"`
}

// BrokerHistory is the reply to a HistoryRequest for messages on remote brokers.
type BrokerHistory struct {
	Histories []History `json:"histories"`
	// UncheckedQueues lists the queues that have ready or delayed messages inside a broker, which cannot be searched.
	UncheckedQueues []string `json:"unchecked_queues,omitempty"`
	// UnavailableBrokers lists the brokers that could not be queried, each with the reason.
	UnavailableBrokers []string `json:"unavailable_brokers,omitempty"`
}
