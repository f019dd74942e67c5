// Package remote implements the Store shared by the drivers of remote brokers. It tracks live
// messages and their sessions, confirms copies before settling their originals, remembers recent
// settlements and keeps metadata in the shard's ledger. A driver supplies a Conn, which writes,
// consumes and settles messages on its broker.
package remote

import (
	"context"
	"errors"
	"time"
)

// Errors that a driver reports for a failed write.
var (
	// ErrRejected means that the broker rejected the message.
	ErrRejected = errors.New("the broker rejected the message")
	// ErrUnroutable means that no queue received the message, usually because the queues were
	// deleted. The store declares them again and repeats the write once.
	ErrUnroutable = errors.New("the message was not routed to any queue")
	// ErrUnconfirmed means that the broker may or may not have the message.
	ErrUnconfirmed = errors.New("the connection was lost before the message was confirmed")
	// ErrNotWritten means that the broker does not have the message.
	ErrNotWritten = errors.New("the connection was lost before the message was written")
)

// ErrHoldingConflict is returned by HoldingQueues.DeclareHolding if the holding queue exists but
// was not created by Waybill. The store then uses a slightly longer delay.
var ErrHoldingConflict = errors.New("the holding queue was not created by Waybill")

// Sleep waits for d and reports whether it elapsed before ctx ended.
func Sleep(ctx context.Context, d time.Duration) bool {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return true
	case <-ctx.Done():
		return false
	}
}
