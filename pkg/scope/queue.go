package scope

import (
	"strings"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Prefixes of queue and topic names.
const (
	QueuePrefix = "/queue/"
	TopicPrefix = "/topic/"
	JobsPrefix  = "/jobs/" // named queues, which hold jobs
)

// Route normalizes name to a route: the unprefixed name of a queue within an execution (a pipeline
// run). It accepts <route>, /queue/<route> and /queue/<execution>/<route>, so that a prefix is
// never applied twice. It returns INVALID_NAME for an invalid name or another execution's queue.
func Route(execution, name string) (string, error) {
	if err := CheckExecution(execution); err != nil {
		return "", err
	}
	route, prefixed := strings.CutPrefix(name, QueuePrefix)
	if owner, rest, scoped := strings.Cut(route, "/"); prefixed && scoped {
		if owner != execution {
			return "", protocol.Errorf(protocol.CodeInvalidName,
				"queue %s belongs to execution %s: execution %s can use only its own routes, or topics (%s…) to reach other executions",
				quoted(name), quoted(owner), quoted(execution), TopicPrefix)
		}
		route = rest
	}
	return route, CheckRoute(route)
}

// Topic removes an optional TopicPrefix from name and validates the result.
func Topic(name string) (string, error) {
	topic := strings.TrimPrefix(name, TopicPrefix)
	return topic, CheckTopic(topic)
}

// JobsQueue returns /jobs/<name>, the full name of a named queue. It does not validate name.
func JobsQueue(name string) string { return JobsPrefix + name }

// NamedQueue is the inverse of JobsQueue. It returns false if queue is not a valid named queue.
func NamedQueue(queue string) (name string, ok bool) {
	name, ok = strings.CutPrefix(queue, JobsPrefix)
	return name, ok && CheckQueue(name) == nil
}

// ScopedName returns /queue/<execution>/<route>. It does not validate its arguments.
func ScopedName(execution, route string) string {
	return QueuePrefix + execution + "/" + route
}

// ParseScoped is the inverse of ScopedName. It returns INVALID_NAME if name is not a valid queue of
// an execution.
func ParseScoped(name string) (execution, route string, err error) {
	rest, prefixed := strings.CutPrefix(name, QueuePrefix)
	execution, route, scoped := strings.Cut(rest, "/")
	if !prefixed || !scoped {
		return "", "", protocol.Errorf(protocol.CodeInvalidName, "%s is not a queue of an execution (a pipeline run): expected %s<execution>/<route>", quoted(name), QueuePrefix)
	}
	if err := CheckExecution(execution); err != nil {
		return "", "", err
	}
	if err := CheckRoute(route); err != nil {
		return "", "", err
	}
	return execution, route, nil
}

// SubscriptionName returns a display name made of name and the first eight characters of the
// execution id, such as web-scraper:019ce6d0. The result is not unique, because ids created in the
// same minute may share that prefix.
func SubscriptionName(name, execution string) string {
	return name + ":" + execution[:min(8, len(execution))]
}

// ExecutionOf returns the execution of a full queue name, or "" if the queue belongs to none. It does not validate the name.
func ExecutionOf(queue string) string {
	rest, ok := strings.CutPrefix(queue, QueuePrefix)
	if !ok {
		return ""
	}
	execution, _, _ := strings.Cut(rest, "/")
	return execution
}

// ApplicationOf returns the application that owns a route, a named queue or a consumer group's queue, which is the text
// before the first dot of its name: "shop" for shop.parse, /queue/run-1/shop.parse, /jobs/shop.mails and
// orders::@shop.billing. It returns "" for a name without a dot, and for the full name of a topic or of the queue of an
// observer or a listener. It does not validate the name.
func ApplicationOf(name string) string {
	if _, group, isGroup := strings.Cut(name, memberSeparator+groupPrefix); isGroup {
		name = group
	} else if strings.HasPrefix(name, TopicPrefix) || strings.Contains(name, memberSeparator) {
		return ""
	}
	application, _, found := strings.Cut(name[strings.LastIndexByte(name, '/')+1:], ".")
	if !found {
		return ""
	}
	return application
}
