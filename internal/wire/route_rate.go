package wire

import (
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// VerbPermits is the verb with which one router shard requests the permits of a route_rate_limit from another.
const VerbPermits = "permits"

// CheckRouteRate returns INVALID_ARGS if o sets route_rate_limit for the queue of one execution, given by its full name.
// That execution could otherwise change or evade the limit of the others.
func CheckRouteRate(queue string, o protocol.QueueOptions) error {
	if _, isShared := scope.RouteOfAllExecutions(queue); isShared || o.RouteRateLimit == "" {
		return nil
	}
	return protocol.Errorf(protocol.CodeInvalidArgs, "route_rate_limit does not apply to %s, because it limits all executions together: "+
		"set it for the route in all executions (*/ROUTE), or use rate_limit", queue)
}
