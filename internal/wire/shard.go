package wire

// StorageRequest is the request on OpStorage.
type StorageRequest struct {
	Oldest bool `json:"oldest,omitempty"` // also report Storage.Oldest
}

// Storage describes the JetStream streams that store messages, for clients that have no access to
// JetStream.
type Storage struct {
	// Shards maps router, retry and dlq to their numbers of shards. A service is absent if it has
	// never been started or its stream was deleted.
	Shards map[string]int `json:"shards"`
	// Oldest maps each shard's name to the stream sequence at which its stored log begins, or to 0 if no record is
	// stored. The record with that sequence may belong to another shard of the stream.
	Oldest map[string]uint64 `json:"oldest,omitempty"`
}
