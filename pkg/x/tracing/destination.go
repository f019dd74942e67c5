package tracing

import (
	"go.opentelemetry.io/otel/attribute"
	semconv "go.opentelemetry.io/otel/semconv/v1.43.0"

	"github.com/waybill-mq/waybill/pkg/scope"
)

// Destination holds the span names and attributes of a queue or topic. Create it once and reuse it
// for all spans.
type Destination struct {
	names      []string // low-cardinality span names, indexed like operations
	attributes []attribute.KeyValue
	execution  string // empty unless it is a route of an execution
}

func newDestination(name string, attributes ...attribute.KeyValue) *Destination {
	p := &Destination{names: make([]string, len(operations)), attributes: append(attributes, system)}
	for i, operation := range operations {
		p.names[i] = operation + " " + name
	}
	return p
}

// executionTemplate replaces the execution id in the attribute messaging.destination.template.
const executionTemplate = "{execution}"

// NewDestination returns the Destination for a full queue name, such as /queue/<execution>/<route>,
// or for /topic/<topic>. The spans of an execution are named after the route alone.
func NewDestination(queue string) *Destination {
	if n, ok := scope.ParseSubscriber(queue); ok {
		return NewSubscriberDestination(n)
	}
	destination := semconv.MessagingDestinationName(queue)
	if execution, route, err := scope.ParseScoped(queue); err == nil {
		template := semconv.MessagingDestinationTemplate(scope.ScopedName(executionTemplate, route))
		d := newDestination(route, destination, template, keyExecution.String(execution))
		d.execution = execution
		return d
	}
	return newDestination(queue, destination)
}

// NewSubscriberDestination returns the Destination of an observer, consumer group or listener: that
// of its topic, with an attribute that identifies the subscriber.
func NewSubscriberDestination(n scope.Name) *Destination {
	topic := scope.TopicPrefix + n.Topic
	subscriber := semconv.MessagingDestinationSubscriptionName(n.Member)
	if n.Kind == scope.KindGroup {
		subscriber = semconv.MessagingConsumerGroupName(n.Member)
	}
	return newDestination(topic, semconv.MessagingDestinationName(topic), subscriber)
}

var system = semconv.MessagingSystemKey.String("waybill")
