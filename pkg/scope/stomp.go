package scope

// STOMP is the naming Strategy for Artemis. The names are:
//
//	route           /queue/<execution>/<route>
//	topic           /topic/<topic>
//	observer        /queue/@observer/<topic>/<id>
//	consumer group  /queue/@group/<topic>/<group>
//	named queue     /queue/@jobs/<name>
//
// An observer is a durable topic subscriber, and a named queue holds jobs.
//
// A dead-letter queue has the suffix .dlq. Delayed retries are scheduled by the broker in the queue
// itself.
type STOMP struct{}

const (
	stompName     = "Artemis"
	stompObserver = QueuePrefix + "@observer/"
	stompGroup    = QueuePrefix + "@group/"
	stompJobs     = QueuePrefix + "@jobs/"
)

// Format returns the Artemis destination for n. It returns UNSUPPORTED for a retry queue or a
// listener (a non-durable topic subscriber).
func (STOMP) Format(n Name) (string, error) {
	if err := n.Check(); err != nil {
		return "", err
	}
	if n.Kind == KindListener {
		return "", unsupported(stompName, "listeners")
	}
	if n.DelayMs != 0 {
		return "", unsupported(stompName, "delayed retries")
	}
	end := ""
	if n.Dead {
		end = dlqDotSuffix
	}
	switch n.Kind {
	case KindQueue:
		return ScopedName(n.Execution, n.Route) + end, nil
	case KindJobs:
		return stompJobs + n.Route + end, nil
	case KindObserver:
		return stompObserver + n.Topic + "/" + n.Member + end, nil
	case KindGroup:
		return stompGroup + n.Topic + "/" + n.Member + end, nil
	default:
		return TopicPrefix + n.Topic, nil
	}
}
