package scope

import (
	"cmp"
	"strings"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Kind is the type of object that a Name identifies.
type Kind string

// Kinds of names.
const (
	KindQueue    Kind = "queue"    // a queue (route) of one pipeline run (execution)
	KindTopic    Kind = "topic"    // a topic
	KindObserver Kind = "observer" // a durable topic subscriber's queue
	KindGroup    Kind = "group"    // a consumer group's shared queue
	KindListener Kind = "listener" // a non-durable topic subscriber's queue
	KindJobs     Kind = "jobs"     // a named queue of jobs, shared by all executions
)

// Name identifies a queue, a topic, or a queue's dead-letter or retry queue, independently of the
// broker.
type Name struct {
	Kind      Kind
	Execution string // set for KindQueue
	Route     string // the route for KindQueue; the queue name for KindJobs
	Topic     string // set for topics, observers, groups and listeners
	Member    string // observer id, group name or listener subscription id
	Dead      bool   // selects the dead-letter queue
	DelayMs   int64  // selects the retry queue for this delay in milliseconds
}

// QueueName returns the Name of a route of an execution.
func QueueName(execution, route string) Name {
	return Name{Kind: KindQueue, Execution: execution, Route: route}
}

// JobsName returns the Name of a named queue.
func JobsName(queue string) Name { return Name{Kind: KindJobs, Route: queue} }

// TopicName returns the Name of a topic.
func TopicName(topic string) Name { return Name{Kind: KindTopic, Topic: topic} }

// ObserverName returns the Name of an observer's queue.
func ObserverName(topic, id string) Name {
	return Name{Kind: KindObserver, Topic: topic, Member: id}
}

// GroupName returns the Name of a consumer group's queue.
func GroupName(topic, group string) Name {
	return Name{Kind: KindGroup, Topic: topic, Member: group}
}

// ListenerName returns the Name of a listener's queue, given its subscription id. Only the Ledger
// strategy can format it; remote brokers have their own mechanisms for listeners.
func ListenerName(topic, subscription string) Name {
	return Name{Kind: KindListener, Topic: topic, Member: subscription}
}

// DeadLetters returns the Name of n's dead-letter queue.
func (n Name) DeadLetters() Name {
	n.Dead = true
	return n
}

// Delayed returns the Name of the queue that holds n's retries with the given delay.
func (n Name) Delayed(milliseconds int64) Name {
	n.DelayMs = milliseconds
	return n
}

// Check returns INVALID_NAME if a field of n is invalid or does not apply to its kind. Dead and
// DelayMs are mutually exclusive and do not apply to topics. DelayMs must not be negative.
func (n Name) Check() error {
	var err error
	only := Name{Kind: n.Kind}
	switch n.Kind {
	case KindQueue:
		only.Execution, only.Route = n.Execution, n.Route
		err = cmp.Or(CheckExecution(n.Execution), CheckRoute(n.Route))
	case KindJobs:
		only.Route = n.Route
		err = CheckQueue(n.Route)
	case KindTopic:
		only.Topic = n.Topic
		err = CheckTopic(n.Topic)
	case KindObserver:
		only.Topic, only.Member = n.Topic, n.Member
		err = cmp.Or(CheckTopic(n.Topic), CheckObserver(n.Member))
	case KindGroup:
		only.Topic, only.Member = n.Topic, n.Member
		err = cmp.Or(CheckTopic(n.Topic), CheckGroup(n.Member))
	case KindListener:
		only.Topic, only.Member = n.Topic, n.Member
		err = cmp.Or(CheckTopic(n.Topic), CheckToken(n.Member))
	default:
		return protocol.Errorf(protocol.CodeInvalidName, "invalid name kind %s: must be queue, topic, observer, group, listener or jobs", quoted(string(n.Kind)))
	}
	if err != nil {
		return err
	}
	if auxiliary := n.Dead != (n.DelayMs > 0); auxiliary && n.DelayMs >= 0 && n.Kind != KindTopic {
		only.Dead, only.DelayMs = n.Dead, n.DelayMs
	}
	if n != only {
		return protocol.Errorf(protocol.CodeInvalidName, "invalid combination of fields in %s name: %+v", n.Kind, n)
	}
	return nil
}

// Strategy maps Names to the names used on one broker. Distinct Names never collide on the
// broker. Format returns INVALID_NAME for an invalid name. It returns
// UNSUPPORTED if the broker has no such queue.
type Strategy interface {
	Format(name Name) (string, error)
}

// Suffixes and markers of generated names. User names cannot contain @ or end in these suffixes, so
// they never collide with generated names.
const (
	dlqDotSuffix    = ".dlq"
	dlqDashSuffix   = "-dlq"
	retryInfix      = ".retry."
	observerPrefix  = "observer:"
	groupPrefix     = "@"
	listenerPrefix  = "listen:"
	memberSeparator = "::" // separates the topic from the subscriber on the builtin broker
)

// parse decodes a broker name with read and accepts it only if Format reproduces it exactly.
func parse(s Strategy, broker, name string, read func(string) Name) (Name, error) {
	n := read(name)
	if roundTrip, err := s.Format(n); err != nil || roundTrip != name {
		return Name{}, protocol.Errorf(protocol.CodeInvalidName, "%s is not a Waybill name on %s", quoted(name), broker)
	}
	return n, nil
}

// tooLong returns the error for a name that exceeds a broker's length limit.
func tooLong(broker, name string, limit int) error {
	return protocol.Errorf(protocol.CodeInvalidName, "%s is %d bytes long on %s, which allows at most %d: use a shorter name", quoted(name), len(name), broker, limit)
}

// unsupported returns the error for a kind of queue that a broker does not have.
func unsupported(broker, feature string) error {
	return protocol.Errorf(protocol.CodeUnsupported, "%s has no separate queue for %s", broker, feature)
}

// cutMember splits s at mark into a topic and the id or group name of its subscriber.
func cutMember(kind Kind, s, mark string) (Name, bool) {
	topic, member, found := strings.Cut(s, mark)
	return Name{Kind: kind, Topic: topic, Member: member}, found
}
