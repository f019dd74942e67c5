// Package history keeps finished executions and results on disk until their retention ends
// (docs/design/storage.md#history-on-disk).
//
// A batch holds the values of up to a thousand items. It is stored as one or more immutable messages, its parts, in a stream
// that no shard replays. Its descriptor is a metadata entry in the shard's ledger, and lists the parts and the key,
// times and brief of each item. A lookup or a listing therefore needs only memory, and reading a value fetches one batch.
//
// The ledger decides what exists. One commit stores a descriptor and deletes the ledger's copies of its items, and a part is
// deleted only after the commit of a descriptor without items, a tombstone. A shard's previous owner can commit neither.
//
// A crash between the write of a part and that commit leaves an orphan. The next write finds it, because it follows the
// newest part that has a descriptor, and commits a tombstone for it.
package history
