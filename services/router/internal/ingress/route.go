package ingress

import (
	"cmp"
	"strings"

	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/internal/ingress/publish"
)

// maxRoutes limits the route cache of a subscription.
const maxRoutes = 1 << 14

// maxShardRoutes replaces maxRoutes for a subscription that serves one shard. It is smaller because
// a router has many such subscriptions.
const maxShardRoutes = maxRoutes / 16

// route is the resolved destination of a publish subject.
type route struct {
	publish.Route

	target    *target
	execution string // empty for a topic or a named queue
	// namespace is the value of protocol.HeaderNamespace for a job subject. It is nil for the default
	// namespace. All jobs of the route share the slice, so it must not be modified.
	namespace []string
	err       error // set if the subject is invalid
}

// lookupRoute returns the route for a subject suffix, using the cache.
func (h *handler) lookupRoute(rest string) *route {
	r := h.routes[rest]
	if r == nil {
		rest = strings.Clone(rest) // the route outlives the message
		r = h.resolve(rest)
		if len(h.routes) >= maxRoutes || !h.canForward && len(h.routes) >= maxShardRoutes {
			clear(h.routes)
		}
		if r.err == nil {
			h.routes[rest] = r
		}
	}
	return r
}

// resolveQueue validates the names that follow SubjectPublishQueue and returns their route.
func (in *Ingress) resolveQueue(rest string) *route {
	execution, name, found := strings.Cut(rest, ".")
	if !found {
		return &route{err: protocol.Errorf(protocol.CodeInvalidName, "the subject has no route (the queue's name within the pipeline run): publish to %s<execution>.<route>", clientwire.SubjectPublishQueue)}
	}
	if err := cmp.Or(scope.CheckExecution(execution), scope.CheckReserved(execution)); err != nil {
		return &route{err: err}
	}
	name, err := scope.Route(execution, name)
	if err != nil {
		return &route{err: err}
	}
	queue := scope.ScopedName(execution, name)
	return &route{Queue: queue, execution: execution, target: in.targetOf(shardmap.Index, queue)}
}

// resolveTopic validates the topic name that follows SubjectPublishTopic and returns its route.
func (in *Ingress) resolveTopic(rest string) *route {
	if err := cmp.Or(scope.CheckTopic(rest), scope.CheckReserved(rest)); err != nil {
		return &route{err: err}
	}
	return &route{Topic: rest, target: in.targetOf(shardmap.TopicIndex, rest)}
}

// resolveJob validates the names that follow SubjectPublishJob and returns their route.
func (in *Ingress) resolveJob(rest string) *route {
	namespace, queue, found := strings.Cut(rest, ".")
	if !found {
		return &route{err: protocol.Errorf(protocol.CodeInvalidName, "the subject needs a namespace and a queue: publish to %s<namespace>.<queue>", clientwire.SubjectPublishJob)}
	}
	if err := scope.CheckNamespace(namespace); err != nil {
		return &route{err: err}
	}
	r := in.resolveNamedQueue(queue)
	if namespace != protocol.DefaultNamespace {
		r.namespace = []string{namespace}
	}
	return r
}

// resolveNamedQueue validates the name of a named queue and returns its route.
func (in *Ingress) resolveNamedQueue(rest string) *route {
	if err := cmp.Or(scope.CheckQueue(rest), scope.CheckReserved(rest)); err != nil {
		return &route{err: err}
	}
	queue := scope.JobsQueue(rest)
	return &route{Queue: queue, NamedQueue: rest, target: in.targetOf(shardmap.Index, queue)}
}
