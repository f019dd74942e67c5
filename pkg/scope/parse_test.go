package scope

import (
	"strconv"
	"strings"
)

// The parsers in this file invert Format, so that the tests can show that no two names collide.

// Parse converts a RabbitMQ name produced by Format back to a Name. It returns INVALID_NAME for any
// other name.
func (a AMQP) Parse(name string) (Name, error) { return parse(a, amqpName, name, a.read) }

func (a AMQP) read(name string) Name {
	if rest, ok := strings.CutPrefix(name, a.prefix+amqpJobs); ok {
		return readJobs(rest)
	}
	name, dead := strings.CutSuffix(name, dlqDotSuffix)
	name, delay := cutDelay(name)
	n := a.readQueue(name, dead)
	n.Dead, n.DelayMs = dead, delay
	return n
}

func (a AMQP) readQueue(name string, dead bool) Name {
	if rest, ok := strings.CutPrefix(name, amqpQueue); ok {
		execution, route, _ := strings.Cut(rest, ":")
		return QueueName(execution, route)
	}
	if topic, ok := strings.CutPrefix(name, amqpTopic); ok {
		return TopicName(topic)
	}
	rest := strings.TrimPrefix(name, a.prefix)
	if !dead {
		rest = strings.TrimSuffix(rest, amqpMember)
	}
	if n, ok := cutMember(KindGroup, rest, "."+groupPrefix); ok {
		return n
	}
	n, _ := cutMember(KindObserver, rest, "."+observerPrefix)
	return n
}

func readJobs(rest string) Name {
	rest, delay := cutDelay(rest)
	rest = strings.TrimSuffix(rest, amqpMember)
	queue, dead := strings.CutSuffix(rest, amqpJobDead)
	n := JobsName(queue)
	n.Dead, n.DelayMs = dead, delay
	return n
}

// Parse converts a Pulsar topic produced by Format back to a Name. It returns INVALID_NAME for any
// other name.
func (p Pulsar) Parse(name string) (Name, error) { return parse(p, pulsarName, name, p.read) }

func (p Pulsar) read(name string) Name {
	local := strings.ReplaceAll(strings.TrimPrefix(name, p.prefix), pulsarEscaped, pulsarPartition)
	local, dead := strings.CutSuffix(local, dlqDashSuffix)
	n := pulsarRead(local)
	n.Dead = dead
	return n
}

func pulsarRead(local string) Name {
	kind, rest, _ := strings.Cut(local, ":")
	switch kind + ":" {
	case pulsarQueue:
		execution, route, _ := strings.Cut(rest, ":")
		return QueueName(execution, route)
	case pulsarTopic:
		return TopicName(rest)
	case pulsarJobs:
		return JobsName(rest)
	case pulsarGroup:
		n, _ := cutMember(KindGroup, rest, pulsarMember)
		return n
	default:
		n, _ := cutMember(KindObserver, rest, pulsarMember)
		return n
	}
}

// Parse converts an Artemis destination produced by Format back to a Name. It returns INVALID_NAME
// for any other name.
func (s STOMP) Parse(name string) (Name, error) { return parse(s, stompName, name, s.read) }

func (STOMP) read(name string) Name {
	if topic, ok := strings.CutPrefix(name, TopicPrefix); ok {
		return TopicName(topic)
	}
	name, dead := strings.CutSuffix(name, dlqDotSuffix)
	n := stompQueue(name)
	n.Dead = dead
	return n
}

func stompQueue(name string) Name {
	if rest, ok := strings.CutPrefix(name, stompObserver); ok {
		n, _ := cutMember(KindObserver, rest, "/")
		return n
	}
	if rest, ok := strings.CutPrefix(name, stompGroup); ok {
		n, _ := cutMember(KindGroup, rest, "/")
		return n
	}
	if queue, ok := strings.CutPrefix(name, stompJobs); ok {
		return JobsName(queue)
	}
	execution, route, _ := strings.Cut(strings.TrimPrefix(name, QueuePrefix), "/")
	return QueueName(execution, route)
}

// cutDelay removes a .retry.<milliseconds> suffix from name. The delay is 0 if there is no such
// suffix.
func cutDelay(name string) (rest string, milliseconds int64) {
	rest, digits, found := strings.CutLast(name, retryInfix)
	if !found {
		return name, 0
	}
	milliseconds, err := strconv.ParseInt(digits, 10, 64)
	if err != nil {
		return name, 0
	}
	return rest, milliseconds
}

// Reversible is a Strategy with the inverse of its Format.
type Reversible interface {
	Strategy
	Parse(name string) (Name, error)
}
