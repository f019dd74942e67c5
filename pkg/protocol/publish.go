package protocol

import "github.com/google/uuid"

// Empty is a request or reply without fields.
type Empty struct{}

// MessageID identifies a message across retries and redrives. The mesh generates it as a UUIDv7.
// Its text form has 36 characters.
type MessageID = uuid.UUID

// PublishAck is the reply to a committed publish. It is a superset of a JetStream PubAck, so
// JetStream client libraries can publish to the mesh.
type PublishAck struct {
	Stream    string `json:"stream"` // WAYBILL_<broker>
	Seq       uint64 `json:"seq"`    // log sequence; several messages may share one
	Duplicate bool   `json:"duplicate,omitempty"`
	MessageID string `json:"message_id"` // for a duplicate, the ID of the original
	Broker    string `json:"broker"`
	// Durability describes the weakest stored copy at the time of the reply: fsync
	// (synced to disk; in a cluster, on a majority of the replicas), replicated (written by
	// several servers, not known to be synced), interval (written, not known to be synced),
	// memory, or none (stored nowhere).
	Durability string `json:"durability"`
	// Listeners is the number of topic subscriptions or queue consumers at the time of the publish.
	Listeners int `json:"listeners"`
	// KeyHeld reports that nothing was stored because a pending message holds the unique key. Duplicate
	// is then set too, and MessageID is the ID of that message.
	KeyHeld bool `json:"key_held,omitempty"`
	// Replaced is the ID of the pending message whose unique key this one has taken over. It is absent
	// from the receipt of a repeated publish, such as a retry after a lost reply.
	Replaced string `json:"replaced,omitempty"`
	// Handle identifies the message in requests for its status, result or cancellation. It is empty for a topic. The
	// mesh does not send it: clients derive it with scope.Handle.
	Handle string `json:"handle,omitempty"`
}

// Values of PublishAck.Durability.
const (
	DurabilityFsync      = "fsync"
	DurabilityInterval   = "interval"
	DurabilityReplicated = "replicated"
	DurabilityMemory     = "memory"
	DurabilityNone       = "none"
)
