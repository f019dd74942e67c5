package scope

import (
	"cmp"
	"strconv"
	"strings"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// AMQP is the naming Strategy for RabbitMQ. With the default prefix iii, the names are:
//
//	route           queue:<execution>:<route>
//	topic exchange  topic:<topic>
//	observer        iii.<topic>.observer:<id>.queue
//	consumer group  iii.<topic>.@<group>.queue
//	named queue     iii.__fn_queue::<name>.queue
//
// An observer is a durable topic subscriber, and a named queue holds jobs.
//
// A dead-letter queue ends in .dlq instead of .queue, except that of a named queue, which is
// iii.__fn_queue::<name>::dlq.queue. Delayed retries are held in <queue>.retry.<milliseconds>.
//
// User-supplied parts match [a-zA-Z0-9_\-.:]+. Queue names are limited so that the retry suffix
// fits in AMQP's maximum of 255 bytes.
type AMQP struct{ prefix string }

const (
	amqpName     = "RabbitMQ"
	amqpQueue    = "queue:"
	amqpTopic    = "topic:"
	amqpMember   = ".queue"
	amqpJobs     = "__fn_queue::" // between the prefix and a named queue's name
	amqpJobDead  = "::dlq"
	amqpReserved = "amq." // RabbitMQ reserves names with this prefix
	amqpMaxName  = 255
	// amqpRetrySuffixLen is the maximum length of .retry.<milliseconds>.
	amqpRetrySuffixLen = len(retryInfix) + 19
)

// DefaultAMQPPrefix is the default prefix of observer, consumer group and named queues.
const DefaultAMQPPrefix = "iii"

// NewAMQP returns the RabbitMQ strategy with the given queue prefix, or with DefaultAMQPPrefix if
// prefix is empty. The prefix must pass CheckAMQPPrefix.
func NewAMQP(prefix string) (AMQP, error) {
	prefix = cmp.Or(prefix, DefaultAMQPPrefix)
	return AMQP{prefix: prefix + "."}, CheckAMQPPrefix(prefix)
}

// CheckAMQPPrefix returns INVALID_NAME if prefix is not a valid queue name or is reserved by
// RabbitMQ.
func CheckAMQPPrefix(prefix string) error {
	if strings.HasPrefix(prefix+".", amqpReserved) {
		return protocol.Errorf(protocol.CodeInvalidName, "invalid prefix: RabbitMQ reserves names that begin with %s", amqpReserved)
	}
	return CheckQueue(prefix)
}

// Format returns the RabbitMQ queue or exchange name for n. It returns UNSUPPORTED for a listener
// (a non-durable topic subscriber).
func (a AMQP) Format(n Name) (string, error) {
	if err := n.Check(); err != nil {
		return "", err
	}
	if n.Kind == KindListener {
		return "", unsupported(amqpName, "listeners")
	}
	base, end := a.base(n)
	if limit := amqpMaxName - amqpRetrySuffixLen; len(base+end) > limit {
		return "", tooLong(amqpName, base+end, limit)
	}
	switch {
	case n.Dead && n.Kind == KindJobs:
		return base + amqpJobDead + end, nil
	case n.Dead:
		return base + dlqDotSuffix, nil
	case n.DelayMs != 0:
		return base + end + retryInfix + strconv.FormatInt(n.DelayMs, 10), nil
	default:
		return base + end, nil
	}
}

// base splits a queue's name into the part that it shares with its dead-letter queue and its
// suffix.
func (a AMQP) base(n Name) (base, end string) {
	switch n.Kind {
	case KindQueue:
		return amqpQueue + n.Execution + ":" + n.Route, ""
	case KindJobs:
		return a.prefix + amqpJobs + n.Route, amqpMember
	case KindObserver:
		return a.prefix + n.Topic + "." + observerPrefix + n.Member, amqpMember
	case KindGroup:
		return a.prefix + n.Topic + "." + groupPrefix + n.Member, amqpMember
	default:
		return amqpTopic + n.Topic, ""
	}
}
