// Package ledger implements the durable, fenced, group-committed log that the router, retry and dlq
// services use for storage.
//
// A ledger is an append-only log of records on one subject of a JetStream stream, plus a
// deterministic state machine over those records. Several ledgers share a stream.
//
// A commit publishes all staged (pending) records as one frame. The frame is a single JetStream
// message, so it is atomic and synced once. It also names the sequence that it must follow, which
// limits a ledger to one writer. A new owner writes a record with a higher epoch, after which
// JetStream rejects the previous owner's commits (recovery.go).
//
// If the acknowledgment of a commit is lost, the ledger determines whether the commit was written
// before it writes anything else (resolve.go).
//
// A handover moves a message to another ledger in three steps: the sender commits a decide record,
// the receiver commits an accept record, and the sender commits a done record. Handovers are
// numbered per pair of ledgers, which makes retries idempotent (relay.go, inbox.go).
//
// Compaction rewrites the live state of old frames into new ones, so that the stream can be
// truncated up to the low watermark, the oldest frame still needed (compaction.go, compactor.go).
//
// Only the goroutine started by Open accesses a ledger's state. Slow operations, such as reads,
// handovers and commit resolution, run in other goroutines and post their results back.
package ledger
