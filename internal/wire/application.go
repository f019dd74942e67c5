package wire

import (
	"cmp"
	"slices"
	"strings"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// maxApplications limits the length of Applications.
const maxApplications = 64

// Applications limits a request to the executions, stages and named queues of up to 64 applications. An empty list
// limits nothing.
type Applications []string

// Check returns INVALID_NAME or INVALID_ARGS if the list is invalid.
func (a Applications) Check() error {
	if len(a) > maxApplications {
		return protocol.Errorf(protocol.CodeInvalidArgs, "the request names %d applications: use at most %d", len(a), maxApplications)
	}
	for _, name := range a {
		if err := scope.CheckApplication(name); err != nil {
			return err
		}
	}
	return nil
}

// HasQueue reports whether a is empty or lists the application that owns a queue; see scope.ApplicationOf.
func (a Applications) HasQueue(queue string) bool {
	return len(a) == 0 || slices.Contains(a, scope.ApplicationOf(queue))
}

// Covers reports whether a selects everything that other selects.
func (a Applications) Covers(other Applications) bool {
	return len(a) == 0 || len(other) > 0 && !slices.ContainsFunc(other, func(name string) bool { return !slices.Contains(a, name) })
}

// Confinable is the request of an operation with OperationInfo.PerApplication.
type Confinable interface {
	// Confine limits the request to its sender's applications, of which there is at least one. It returns FORBIDDEN
	// if the request needs anything else. The handler must then neither read nor change the data of other applications.
	Confine(own Applications) error
}

func (a Applications) forbid(format string, args ...any) error {
	return protocol.Errorf(protocol.CodeForbidden, "this user is restricted to the applications %s: "+format, append([]any{strings.Join(a, ", ")}, args...)...)
}

// narrow sets *requested to a, unless it already is a part of a.
func (a Applications) narrow(requested *Applications) error {
	if len(*requested) == 0 {
		*requested = a
	}
	if !a.Covers(*requested) {
		return a.forbid("it cannot select %.200q", strings.Join(*requested, ", "))
	}
	return nil
}

// narrowSelection is like narrow for a request that may also name a queue or a topic. No application owns a topic.
func (a Applications) narrowSelection(requested *Applications, queue, topic string) error {
	if topic != "" || queue != "" && !a.HasQueue(queue) {
		return a.forbid("%.300q is not one of their queues (see `waybill queue ls`)", cmp.Or(topic, queue))
	}
	return a.narrow(requested)
}

// requireQueue confines a request whose handler cannot select by application. others joins its other selectors.
func (a Applications) requireQueue(queue, others string) error {
	if queue == "" || others != "" {
		return a.forbid("select one of their queues for this operation (see `waybill queue ls`)")
	}
	return a.narrowSelection(new(Applications), queue, "")
}

// Confine implements Confinable.
func (q *ExecutionsRequest) Confine(own Applications) error { return own.narrow(&q.Applications) }

// Confine implements Confinable.
func (q *PruneRequest) Confine(own Applications) error { return own.narrow(&q.Applications) }

// Confine implements Confinable. Any other queue appears not to exist, so that a caller can try each meaning of a name.
func (q *QueuesRequest) Confine(own Applications) error { return own.narrow(&q.Applications) }

// Confine implements Confinable.
func (q *QueuePauseRequest) Confine(own Applications) error {
	return own.requireQueue(q.Queue, q.Topic+q.Execution)
}

// Confine implements Confinable.
func (q *QueuePurgeRequest) Confine(own Applications) error {
	return own.requireQueue(q.Queue, q.Topic+q.Execution)
}

// Confine implements Confinable.
func (q *MessagesRequest) Confine(own Applications) error {
	return own.requireQueue(q.Queue, q.Topic+q.Execution)
}

// Confine implements Confinable.
func (q *DelayedListRequest) Confine(own Applications) error {
	return own.requireQueue(q.Queue, q.Topic+q.Execution)
}

// Confine implements Confinable.
func (q *DelayedOpRequest) Confine(own Applications) error {
	return own.requireQueue(q.Queue, q.Topic+q.Execution)
}

// Confine implements Confinable.
func (q *CancelRequest) Confine(own Applications) error { return own.requireQueue(q.Queue, "") }

// Confine implements Confinable.
func (q *PeekRequest) Confine(own Applications) error { return own.requireQueue(q.Queue, "") }

// Confine implements Confinable.
func (q *OptionsRequest) Confine(own Applications) error { return own.requireQueue(q.Queue, "") }

// Confine implements Confinable.
func (q *PolicyRequest) Confine(own Applications) error { return own.requireQueue(q.Queue, "") }

// Confine implements Confinable.
func (q *DefinitionsRequest) Confine(own Applications) error { return own.requireQueue(q.Queue, "") }

// Confine implements Confinable.
func (q *DLQListRequest) Confine(own Applications) error {
	return own.narrowSelection(&q.Applications, q.Queue, q.Topic)
}

// Confine implements Confinable.
func (q *DLQOpRequest) Confine(own Applications) error {
	return own.narrowSelection(&q.Applications, q.Queue, q.Topic)
}

// Confine implements Confinable.
func (q *DLQEditRequest) Confine(own Applications) error {
	return own.narrowSelection(&q.Applications, q.Queue, "")
}

// Confine implements Confinable.
func (q *DLQShowRequest) Confine(own Applications) error { return own.narrow(&q.Applications) }

func (s *DLQSelector) confine(own Applications) error {
	return own.narrowSelection(&s.Applications, s.Queue, s.Topic)
}

// Confine implements Confinable.
func (q *DLQSearchRequest) Confine(own Applications) error { return q.Selector.confine(own) }

// Confine implements Confinable.
func (q *DLQCausesRequest) Confine(own Applications) error { return q.Selector.confine(own) }

// Confine implements Confinable.
func (q *TaskStartRequest) Confine(own Applications) error { return q.Selector.confine(own) }

// Confine implements Confinable.
func (q *TasksRequest) Confine(own Applications) error { return own.narrow(&q.Applications) }

// Confine implements Confinable.
func (q *TaskRequest) Confine(own Applications) error { return own.narrow(&q.Applications) }

// Confine implements Confinable.
func (q *TaskResumeRequest) Confine(own Applications) error { return own.narrow(&q.Applications) }
