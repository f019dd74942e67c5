// Package remote stores a shard's messages on an external broker, through a driver. To retry or
// dead-letter a message, it writes a copy and acknowledges the original once the broker confirms
// the copy. It also detects duplicate deliveries and keeps queue metadata in the shard's ledger
// (append-only log).
//
// Broker pairs a driver with the state that its stores share. A store for a broker with queues
// consists of six parts. Each uses only those listed after it:
//
//   - receiver consumes queues and admits their deliveries.
//   - copier writes retry copies and dead letters.
//   - publisher writes new messages.
//   - liveSet tracks and settles the unsettled deliveries.
//   - retryStates persists the attempts of messages that stay in their queue.
//   - topology declares, binds and deletes queues.
//
// pubSubStore is the store for a broker that has only topics.
package remote
