package remote

import (
	"context"
	"time"

	"github.com/waybill-mq/waybill/services/router/broker"
)

// This file defines optional interfaces. The store detects them on a Conn, Queue or Consumer with
// type assertions.

// ImmutableQueues is a Conn whose queues cannot be changed after they are declared.
type ImmutableQueues interface {
	// ReportMismatch reports any consumer demand that the declared queue does not satisfy.
	ReportMismatch(at Queue, spec QueueSpec, d broker.Demand)
}

// HoldingQueues is a Queue whose delayed messages wait in separate holding queues, one per delay.
// For other queues, Conn.Write delays the message in the main queue.
type HoldingQueues interface {
	// Delay returns the message's delay in milliseconds, or 0 if it is due.
	Delay(meta *broker.Meta, now time.Time) int64
	// DeclareHolding declares the holding queue for a delay, so that it outlives any message
	// written within the next hour. It returns ErrHoldingConflict if the queue cannot be used.
	DeclareHolding(ctx context.Context, delay int64) error
	// DeleteHoldings deletes the holding queues and their messages. It is called before the main
	// queue is deleted.
	DeleteHoldings(ctx context.Context, delays []int64) error
}

// DLQDeduplicator is a Queue whose dead-letter queue can contain duplicates after an unconfirmed
// write.
type DLQDeduplicator interface {
	// DedupDeadLetters removes duplicate dead letters.
	DedupDeadLetters(ctx context.Context) error
}

// RequeueBuffer is a Consumer that holds requeued messages until it can return them in order.
type RequeueBuffer interface {
	// Buffered returns the number of messages held.
	Buffered() int
}

// IdleWaiter is a Consumer that can detect when deliveries have stopped after its window is set to
// zero.
type IdleWaiter interface {
	// WaitIdle waits until deliveries have stopped and reports whether the broker's counts include
	// all requeued messages.
	WaitIdle(ctx context.Context) bool
}
