package admin

import (
	"strings"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// Source selects messages by queue (its full name in the mesh), by topic (all subscriber queues) or
// by execution (all queues of one pipeline run).
type Source struct{ Queue, Topic, Execution string }

// Selection selects the messages of a bulk operation. The services refuse an empty selection.
type Selection struct {
	Sources   []Source // processed in order
	MessageID string   // restricts the operation to one message
	All       bool     // selects all queues
	Actor     string   // identifies the requester in message histories
	// DryRun and Snapshot are those of wire.DelayedOpRequest, and apply only to delayed messages. The Snapshot must be
	// from a dry run with the same Sources.
	DryRun   bool
	Snapshot string
}

// Sources returns the sources that name refers to, in listing order. A bare name, which has no "/"
// or "::", refers to both the named queue (job queue) and the topic of that name. /topic/NAME
// refers to the topic only. Any other name is parsed by QueueName.
func Sources(name string) ([]Source, error) {
	if topic, ok := strings.CutPrefix(name, scope.TopicPrefix); ok {
		return []Source{{Topic: topic}}, scope.CheckTopic(topic)
	}
	if strings.Contains(name, "/") || strings.Contains(name, "::") {
		queue, err := QueueName(name)
		return []Source{{Queue: queue}}, err
	}
	topic := Source{Topic: name}
	if scope.CheckQueue(name) != nil { // topic names may contain colons
		return []Source{topic}, scope.CheckTopic(name)
	}
	return []Source{{Queue: scope.JobsQueue(name)}, topic}, nil
}

// QueueName returns the full name of a queue in the mesh. It accepts NAME for a named queue,
// EXECUTION/ROUTE, and the full forms /jobs/NAME, /queue/EXECUTION/ROUTE and the queue name of an
// observer (durable topic subscriber) or consumer group.
func QueueName(s string) (string, error) {
	if _, ok := scope.ParseSubscriber(s); ok {
		return s, nil
	}
	if name, ok := strings.CutPrefix(s, scope.JobsPrefix); ok || !strings.ContainsAny(s, "/:") {
		return scope.JobsQueue(name), scope.CheckQueue(name)
	}
	execution, route, ok := strings.Cut(strings.TrimPrefix(s, scope.QueuePrefix), "/")
	if !ok {
		return "", protocol.Errorf(protocol.CodeInvalidArgs,
			"invalid queue name %.300q: expected a name such as /jobs/mail, /queue/run-1/parse, orders::observer:billing or orders::@mailers", s)
	}
	name := scope.ScopedName(execution, route)
	_, _, err := scope.ParseScoped(name)
	return name, err
}

// DefinableName is like QueueName, but also accepts */ROUTE for a route in all executions.
func DefinableName(s string) (string, error) {
	if route, ok := strings.CutPrefix(strings.TrimPrefix(s, scope.QueuePrefix), scope.AllExecutions+"/"); ok {
		return scope.ScopedName(scope.AllExecutions, route), scope.CheckRoute(route)
	}
	return QueueName(s)
}

// bareName returns the topic of a subscriber queue, the short name of a named queue, or the full
// name of any other queue.
func bareName(q *wire.QueueInfo) string {
	if q.Topic != "" {
		return q.Topic
	}
	if name, ok := scope.NamedQueue(q.Queue); ok {
		return name
	}
	return q.Queue
}
