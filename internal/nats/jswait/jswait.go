// Package jswait waits for JetStream while it is starting, electing a leader or without quorum.
package jswait

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

const (
	minAttemptTimeout = 2 * time.Second
	maxAttemptTimeout = 10 * time.Second
	ensureRetryDelay  = 100 * time.Millisecond
	// A wait is first logged after ensureQuietPeriod, and then once per ensureLogInterval.
	ensureQuietPeriod = time.Second
	ensureLogInterval = 10 * time.Second
)

// Ensure calls open, which opens or creates a JetStream resource, until it succeeds or fails with
// an error that is not transient. Ensure logs why it is waiting unless log is nil. When ctx ends, it
// returns UNAVAILABLE joined with the last error.
//
// Each attempt has a timeout, because a cluster without a leader may not reply. The timeout is a fifth
// of the time waited so far, between 2 s and 10 s, so that an attempt with many requests can still
// complete on an overloaded cluster.
func Ensure[T any](ctx context.Context, log *slog.Logger, open func(ctx context.Context) (T, error)) (T, error) {
	start := time.Now()
	nextLog := start.Add(ensureQuietPeriod)
	for {
		timeout := min(max(time.Since(start)/5, minAttemptTimeout), maxAttemptTimeout)
		attempt, cancel := context.WithTimeout(ctx, timeout)
		resource, err := open(attempt)
		cancel()
		if err == nil || !isTransient(err) {
			return resource, err
		}
		if log != nil && ctx.Err() == nil && time.Now().After(nextLog) {
			log.Warn("waiting for JetStream; a majority of the NATS servers must be running and connected", "error", err)
			nextLog = time.Now().Add(ensureLogInterval)
		}
		select {
		case <-time.After(ensureRetryDelay):
		case <-ctx.Done():
			return resource, fmt.Errorf("%w: %w", protocol.Errorf(protocol.CodeUnavailable, "stopped waiting for JetStream (check that a majority of the NATS servers is running)"), err)
		}
	}
}

// isTransient reports whether a JetStream request may succeed later because NATS is starting,
// electing a leader or short of servers. That includes a missing stream, because a new stream is not
// immediately visible on every server.
func isTransient(err error) bool {
	return HasCode(err,
		10004, // the cluster returned incomplete results
		10005, // too few servers for the replicas
		10008, // the cluster is temporarily unavailable
		10009, // the server is not the leader
		10118, // the stream is offline
		10202, // a change of the cluster's members is in progress
	) || slices.ContainsFunc([]error{
		context.DeadlineExceeded, nats.ErrTimeout, nats.ErrNoResponders,
		nats.ErrConnectionReconnecting, nats.ErrReconnectBufExceeded, nats.ErrDisconnected,
		jetstream.ErrNoStreamResponse, jetstream.ErrStreamNotFound, jetstream.ErrBucketNotFound,
	}, func(transient error) bool { return errors.Is(err, transient) })
}
