package spec

import (
	"github.com/waybill-mq/waybill/internal/security/access"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// resolveAllExecutions validates a subscription to a route in all executions and sets its queue.
func resolveAllExecutions(spec *clientwire.SubscriptionSpec, sub *wire.Subscription) (err error) {
	if sub.Kind != protocol.KindWork || spec.Execution+spec.Topic+spec.ObserverID+spec.Group != "" {
		return protocol.Errorf(protocol.CodeInvalidArgs, "a subscription with all_executions must have kind %s and a route, and no execution, topic, observer id or group", protocol.KindWork)
	}
	if sub.Route, err = scope.BareRoute(spec.Route); err != nil {
		return err
	}
	sub.Execution, sub.Queue = scope.AllExecutions, scope.ScopedName(scope.AllExecutions, sub.Route)
	if sub.ConcurrencyDefault { // the queues may be on brokers with different defaults
		sub.Concurrency, sub.ConcurrencyDefault = protocol.DefaultConcurrency, false
	}
	return nil
}

// ServesSomeExecutions reports whether sub requests all executions although r permits only some. Such a
// subscription must not change the options of its route, which apply to the other executions too.
func ServesSomeExecutions(sub *wire.Subscription, r wire.Restrictions) bool {
	return sub.Execution == scope.AllExecutions && !access.PermitsQueue(r, sub.Queue)
}

// restrictAllExecutions returns FORBIDDEN if u may not register sub, a subscription to all executions.
// Routers deliver only from the executions that u may use.
func restrictAllExecutions(sub *wire.Subscription, u *wire.User) error {
	if !ServesSomeExecutions(sub, u.Restrictions) {
		return nil
	}
	if len(u.Restrictions.Executions) == 0 || scope.ApplicationOf(sub.Route) != "" {
		return access.CheckQueue(u, sub.Queue)
	}
	// Retry options also work without being stored, because a delivery uses those of its subscription.
	retries := protocol.QueueOptions{
		MaxRetries: sub.MaxRetries, BackoffMs: sub.BackoffMs, BackoffType: sub.BackoffType, BackoffMaxMs: sub.BackoffMaxMs, BackoffJitter: sub.BackoffJitter,
	}
	if sub.Shared() != retries {
		return protocol.Errorf(protocol.CodeForbidden, "user %s may use only some executions, so it may not set queue options of route %s for all of them: set only concurrency, timeout_ms, max_retries and the backoff",
			u.Name, sub.Route)
	}
	return nil
}
