package retry

import (
	"context"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/services/retry/policy"
)

// decide returns the action, such as retry or dead-letter, for each delivery in the request. It is
// stateless, so a router can repeat a request whose reply was lost.
func decide(_ context.Context, q wire.DecideRequest) (wire.DecideReply, error) {
	reply := wire.DecideReply{Items: make([]wire.Decision, len(q.Items))}
	for i, item := range q.Items {
		reply.Items[i] = policy.Decide(item)
	}
	return reply, nil
}
