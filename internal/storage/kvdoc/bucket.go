package kvdoc

import (
	"context"
	"errors"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// ErrConflict reports that another instance or request changed a record first.
var ErrConflict = errors.New("the record was modified concurrently")

// Bucket reads the records of a KV bucket, and stores them with compare-and-swap writes. It is safe for
// concurrent use.
type Bucket struct {
	KV jetstream.KeyValue
	// Unavailable converts a JetStream error to the error that the methods return. It must return nil for nil.
	Unavailable func(error) error
}

// Get decodes a key's newest revision into r and returns the revision. If the key does not exist,
// it returns 0 and leaves r unchanged.
func (b Bucket) Get(ctx context.Context, key string, r Record) (uint64, error) {
	entry, err := b.KV.Get(ctx, key)
	if errors.Is(err, jetstream.ErrKeyNotFound) {
		return 0, nil
	}
	if err != nil {
		return 0, b.Unavailable(err)
	}
	return entry.Revision(), Unmarshal(entry.Value(), r)
}

// Put encodes r and stores it like Append.
func (b Bucket) Put(ctx context.Context, key string, r Record, expected uint64) (uint64, error) {
	data, err := Marshal(r)
	if err != nil {
		return 0, err
	}
	return b.Append(ctx, key, data, expected)
}

// Append stores an encoded record and returns its revision. It keeps the earlier revisions as the
// key's history. It returns ErrConflict unless the key is at the expected revision, which is 0 for
// a new key, and LIMIT_EXCEEDED if data does not fit into a NATS message.
func (b Bucket) Append(ctx context.Context, key string, data []byte, expected uint64) (revision uint64, err error) {
	if expected == 0 {
		revision, err = b.KV.Create(ctx, key, data)
	} else {
		revision, err = b.KV.Update(ctx, key, data, expected)
	}
	switch {
	case errors.Is(err, jetstream.ErrKeyExists), errors.Is(err, jetstream.ErrKeyRevisionMismatch):
		return 0, ErrConflict
	case errors.Is(err, nats.ErrMaxPayload):
		return 0, protocol.Errorf(protocol.CodeLimitExceeded, "a record of %d bytes exceeds the NATS max_payload", len(data))
	}
	return revision, b.Unavailable(err)
}

// DeleteMarker returns the message that deletes a key when it is published to JetStream.
func DeleteMarker(bucket, key string) *nats.Msg {
	return &nats.Msg{Subject: "$KV." + bucket + "." + key, Header: nats.Header{"KV-Operation": {"DEL"}}}
}

// IsWrongRevision reports whether JetStream refused a publish because of its expected revision.
func IsWrongRevision(err error) bool {
	refusal, ok := errors.AsType[*jetstream.APIError](err)
	return ok && (refusal.ErrorCode == jetstream.JSErrCodeStreamWrongLastSequence ||
		refusal.ErrorCode == jetstream.JSErrCodeStreamWrongLastSequenceConstant)
}

// List decodes the newest revision of each key that matches a subject pattern. It can hang until ctx ends if
// a revision is purged from the bucket's stream meanwhile. The result is nil only if there is an error.
func List[T any](ctx context.Context, b Bucket, pattern string, decode func(jetstream.KeyValueEntry) (T, error)) ([]T, error) {
	w, err := b.KV.Watch(ctx, pattern, jetstream.IgnoreDeletes())
	if err != nil {
		return nil, b.Unavailable(err)
	}
	defer w.Stop() //nolint:errcheck // fails only if the connection is closed
	all := []T{}
	for entry := range w.Updates() { // closed when ctx ends
		if entry == nil {
			return all, nil
		}
		r, err := decode(entry)
		if err != nil {
			return nil, err
		}
		all = append(all, r)
	}
	return nil, b.Unavailable(errors.Join(errors.New("the listing ended before all records were read"), ctx.Err()))
}
