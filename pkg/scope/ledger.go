package scope

import "strings"

// Ledger is the naming Strategy for the builtin broker. The names are:
//
//	route           /queue/<execution>/<route>
//	topic           /topic/<topic>
//	observer        <topic>::observer:<id>
//	consumer group  <topic>::@<group>
//	listener        <topic>::listen:<subscription>
//	named queue     /jobs/<name>
//
// An observer is a durable topic subscriber, and a listener is a non-durable one. Dead letters and
// delayed messages have no separate names. The DLQ and retry services store them under their
// queue's name.
type Ledger struct{}

const ledgerName = "the builtin broker"

// Format returns the builtin broker's name for n. It returns UNSUPPORTED for a dead-letter or retry
// queue.
func (Ledger) Format(n Name) (string, error) {
	if err := n.Check(); err != nil {
		return "", err
	}
	switch {
	case n.Dead:
		return "", unsupported(ledgerName, "dead letters")
	case n.DelayMs != 0:
		return "", unsupported(ledgerName, "delayed retries")
	case n.Kind == KindQueue:
		return ScopedName(n.Execution, n.Route), nil
	case n.Kind == KindJobs:
		return JobsPrefix + n.Route, nil
	case n.Kind == KindObserver:
		return n.Topic + memberSeparator + observerPrefix + n.Member, nil
	case n.Kind == KindGroup:
		return n.Topic + memberSeparator + groupPrefix + n.Member, nil
	case n.Kind == KindListener:
		return n.Topic + memberSeparator + listenerPrefix + n.Member, nil
	default:
		return TopicPrefix + n.Topic, nil
	}
}

// Parse converts a name produced by Format back to a Name. It returns INVALID_NAME for any other
// name.
func (l Ledger) Parse(name string) (Name, error) { return parse(l, ledgerName, name, l.read) }

func (Ledger) read(name string) Name {
	if rest, ok := strings.CutPrefix(name, QueuePrefix); ok {
		execution, route, _ := strings.Cut(rest, "/")
		return QueueName(execution, route)
	}
	if topic, ok := strings.CutPrefix(name, TopicPrefix); ok {
		return TopicName(topic)
	}
	if queue, ok := strings.CutPrefix(name, JobsPrefix); ok {
		return JobsName(queue)
	}
	if n, ok := cutMember(KindGroup, name, memberSeparator+groupPrefix); ok {
		return n
	}
	if n, ok := cutMember(KindListener, name, memberSeparator+listenerPrefix); ok {
		return n
	}
	n, _ := cutMember(KindObserver, name, memberSeparator+observerPrefix)
	return n
}

// ParseSubscriber parses the name that Ledger gives to an observer, consumer group or listener
// queue. It returns false for any other name.
func ParseSubscriber(queue string) (Name, bool) {
	if !strings.Contains(queue, memberSeparator) {
		return Name{}, false
	}
	n, err := (Ledger{}).Parse(queue)
	return n, err == nil
}

// SubscribedTopic returns the topic of an observer, consumer group or listener queue, or "" for any
// other queue.
func SubscribedTopic(queue string) string {
	n, _ := ParseSubscriber(queue)
	return n.Topic
}
