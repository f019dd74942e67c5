package meshtest

import (
	"cmp"
	"context"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
)

// Gather collects the replies of an unknown number of instances, until none has arrived for idle (default 250 ms).
func Gather[R any](ctx context.Context, nc *nats.Conn, subject string, q any, idle time.Duration) ([]R, error) {
	return GatherUntil(ctx, nc, subject, q, idle, func([]R) bool { return false })
}

// GatherUntil is like Gather, but returns as soon as enough reports true.
func GatherUntil[R any](ctx context.Context, nc *nats.Conn, subject string, q any, idle time.Duration, enough func([]R) bool) ([]R, error) {
	replies, _, err := mesh.Gather(ctx, nc, subject, q, mesh.Members[R]{Timeout: cmp.Or(idle, mesh.Linger), Missing: func(replies []R) mesh.Missing {
		if len(replies) > 0 && enough(replies) {
			return nil
		}
		return mesh.Missing{"more replies"}
	}})
	return replies, err
}
