// Package kv stores the registry's records in its NATS KV bucket with compare-and-swap writes.
package kv

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/nats/jswait"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/storage/kvdoc"
	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// BucketName is the KV bucket that stores workers, queue options, the id reservations of durable
// topic subscribers, closed executions, cron schedules and the configuration.
const BucketName = layout.RegistryBucket

// subjectPrefix is followed by a key in the subjects of the bucket's stream.
const subjectPrefix = "$KV." + BucketName + "."

// MaxRevisions is the number of revisions that the bucket retains per key. NATS does not persist
// the removal of revisions beyond this limit, so after a crash an old revision of a deleted record
// can reappear. Purges are persisted, so Put purges old revisions before the limit is reached.
const MaxRevisions = layout.RegistryHistory

// Bucket is the registry's KV bucket. It is safe for concurrent use. Its methods return UNAVAILABLE
// if JetStream does not respond.
type Bucket struct {
	kvdoc.Bucket

	js     jetstream.JetStream
	stream jetstream.Stream // backs KV
}

// Open opens the bucket. It waits for JetStream and fails like layout.Open. log may be nil.
func Open(ctx context.Context, js jetstream.JetStream, log *slog.Logger) (*Bucket, error) {
	kv, err := layout.OpenBucket(ctx, js, BucketName, log)
	if err != nil {
		return nil, err
	}
	stream, err := jswait.Ensure(ctx, log, func(ctx context.Context) (jetstream.Stream, error) { return js.Stream(ctx, "KV_"+BucketName) })
	if err != nil {
		return nil, fmt.Errorf("failed to open bucket %s: %w", BucketName, err)
	}
	return &Bucket{KV: kv, Unavailable: unavailable, js: js, stream: stream}, nil
}

// Put stores r like Append and then purges the key's earlier revisions.
func (b *Bucket) Put(ctx context.Context, key string, r kvdoc.Record, expected uint64) (uint64, error) {
	revision, err := b.Bucket.Put(ctx, key, r, expected)
	if err == nil && expected > 0 {
		_ = b.PurgeThrough(ctx, key, revision-1) // if this fails, the next Put purges these revisions
	}
	return revision, err
}

// Keys returns the keys that match a subject pattern, in no particular order. It can include keys that
// are being deleted.
//
// It reads the stream's subjects instead of using a KV watcher. A watcher waits for as many entries
// as it counted at the start, and so can hang if Put or Delete purges one in the meantime.
func (b *Bucket) Keys(ctx context.Context, pattern string) ([]string, error) {
	stream, err := b.js.Stream(ctx, "KV_"+BucketName) // Info is not safe for concurrent use on b.stream
	if err != nil {
		return nil, unavailable(err)
	}
	info, err := stream.Info(ctx, jetstream.WithSubjectFilter(subjectPrefix+pattern))
	if err != nil {
		return nil, unavailable(err)
	}
	var keys []string
	for subject := range info.State.Subjects {
		keys = append(keys, strings.TrimPrefix(subject, subjectPrefix))
	}
	return keys, nil
}

// History returns a key's retained revisions, oldest first, without delete markers.
func (b *Bucket) History(ctx context.Context, key string) ([]jetstream.KeyValueEntry, error) {
	entries, err := b.KV.History(ctx, key)
	if errors.Is(err, jetstream.ErrKeyNotFound) {
		return nil, nil
	}
	return slices.DeleteFunc(entries, func(e jetstream.KeyValueEntry) bool { return e.Operation() != jetstream.KeyValuePut }), unavailable(err)
}

// Delete deletes a key, or returns kvdoc.ErrConflict unless it is at the expected revision. The delete
// marker is purged at once, so a watcher can miss it. A record that is stored after the marker is kept.
func (b *Bucket) Delete(ctx context.Context, key string, expected uint64) error {
	// KeyValue.Delete does not return the marker's revision, which limits the purge.
	ack, err := b.js.PublishMsg(ctx, kvdoc.DeleteMarker(BucketName, key), jetstream.WithExpectLastSequencePerSubject(expected))
	if kvdoc.IsWrongRevision(err) {
		return kvdoc.ErrConflict
	}
	if err != nil {
		return unavailable(err)
	}
	_ = b.PurgeThrough(ctx, key, ack.Sequence) // if this fails, a watcher's next full read finds the marker
	return nil
}

// Purge removes all revisions of the keys that match a subject pattern. Watchers are not notified.
func (b *Bucket) Purge(ctx context.Context, pattern string) error {
	return unavailable(b.stream.Purge(ctx, matching(pattern)))
}

// PurgeThrough removes a key's revisions up to and including last. Watchers are not notified.
func (b *Bucket) PurgeThrough(ctx context.Context, key string, last uint64) error {
	return unavailable(b.stream.Purge(ctx, matching(key), jetstream.WithPurgeSequence(last+1)))
}

// Watch runs w on the bucket until ctx ends.
func (b *Bucket) Watch(ctx context.Context, w mesh.Watcher) {
	w.Conn, w.KV = b.js.Conn(), b.KV
	w.Run(ctx)
}

func matching(pattern string) jetstream.StreamPurgeOpt {
	return jetstream.WithPurgeSubject(subjectPrefix + pattern)
}

// unavailable converts a bucket error to UNAVAILABLE. It returns nil if err is nil.
func unavailable(err error) error {
	if err == nil {
		return nil
	}
	return &unavailableError{
		coded: protocol.Errorf(protocol.CodeUnavailable, "the registry's bucket is not responding (%v): check that NATS is running with JetStream, and try again", err),
		cause: err,
	}
}

// unavailableError is an UNAVAILABLE error that keeps its cause, from which jswait.Ensure decides
// whether to wait.
type unavailableError struct{ coded, cause error }

func (e *unavailableError) Error() string   { return e.coded.Error() }
func (e *unavailableError) Unwrap() []error { return []error{e.coded, e.cause} }
