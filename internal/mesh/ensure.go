package mesh

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

const (
	ensureAttemptTimeout = 2 * time.Second
	ensureRetryDelay     = 100 * time.Millisecond
	ensureTimeout        = 30 * time.Second
)

// Ensure calls open, which opens or creates a JetStream resource, and retries transient errors.
// When several instances create a resource concurrently in a cluster, NATS may not reply to all of
// them, and a new resource is not immediately visible on every server. Each attempt has a 2 s
// timeout. Ensure gives up after 30 s or when ctx ends.
func Ensure[T any](ctx context.Context, open func(ctx context.Context) (T, error)) (T, error) {
	ctx, cancel := context.WithTimeout(ctx, ensureTimeout)
	defer cancel()
	for {
		resource, err := ensureOnce(ctx, open)
		if err == nil || ctx.Err() != nil || !isTransient(err) {
			return resource, err
		}
		timer := time.NewTimer(ensureRetryDelay)
		select {
		case <-timer.C:
		case <-ctx.Done():
			timer.Stop()
			return resource, err
		}
	}
}

func ensureOnce[T any](ctx context.Context, open func(ctx context.Context) (T, error)) (T, error) {
	ctx, cancel := context.WithTimeout(ctx, ensureAttemptTimeout)
	defer cancel()
	return open(ctx)
}

func isTransient(err error) bool {
	return errors.Is(err, context.DeadlineExceeded) || errors.Is(err, nats.ErrTimeout) || errors.Is(err, nats.ErrNoResponders) ||
		errors.Is(err, jetstream.ErrStreamNotFound) || errors.Is(err, jetstream.ErrBucketNotFound)
}

// EnsureBucket opens a KV bucket, creating it if necessary. It does not update the configuration of
// an existing bucket.
func EnsureBucket(ctx context.Context, js jetstream.JetStream, cfg jetstream.KeyValueConfig) (jetstream.KeyValue, error) {
	kv, err := Ensure(ctx, func(ctx context.Context) (jetstream.KeyValue, error) {
		kv, err := js.KeyValue(ctx, cfg.Bucket)
		if errors.Is(err, jetstream.ErrBucketNotFound) {
			return js.CreateOrUpdateKeyValue(ctx, cfg)
		}
		return kv, err
	})
	if err != nil {
		return nil, fmt.Errorf("failed to open bucket %s: %w", cfg.Bucket, err)
	}
	return LeaderKV{KeyValue: kv, Conn: js.Conn()}, nil
}
