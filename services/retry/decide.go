package retry

import (
	"context"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/retry/policy"
)

// decide returns the action, such as retry or dead-letter, for each delivery in the request. It is
// stateless, so a router can repeat a request whose reply was lost.
func decide(_ context.Context, q protocol.DecideRequest) (protocol.DecideReply, error) {
	supported, err := policy.ParseActions(q.Actions)
	if err != nil {
		return protocol.DecideReply{}, err
	}
	reply := protocol.DecideReply{Items: make([]protocol.Decision, len(q.Items))}
	for i, item := range q.Items {
		reply.Items[i] = policy.Decide(item, supported)
	}
	return reply, nil
}
