// Package model checks what the clients of a mesh observed against docs/concepts/guarantees.md. It never
// uses the mesh's own counters.
package model

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// History is the record of a run after all its queues have drained. Handlers must return the same outcome
// whenever they complete the same attempt, and must not exceed their timeout.
type History struct {
	// MaxAttempts and Backoff are the retry options of all queues. The backoff doubles with each attempt.
	MaxAttempts int
	Backoff     time.Duration
	// GroupConcurrency limits the running handlers of each Message.Tenant.
	GroupConcurrency int
	// Remote selects the weaker guarantees of a remote broker, on which a MeshFault can repeat a delivery or a dead
	// letter, and can store a message twice unless it belongs to an execution.
	Remote bool

	Messages []*Message
	Events   []*Event
	// Outcomes holds the last state of each execution that has ended, or Unknown.
	Outcomes map[string]protocol.ExecutionState
	// Pipelines holds the executions that were started with one request. Messages and Outcomes omit them.
	Pipelines []*Pipeline
	// EndJobs holds the deliveries of the on_end jobs of all executions and pipelines.
	EndJobs []EndJob
}

// Unknown is the outcome of an execution whose close request got NOT_FOUND.
const Unknown protocol.ExecutionState = "unknown"

// Interval is a period of time that includes both of its ends.
type Interval struct{ Start, End time.Time }

func (i Interval) overlaps(other Interval) bool {
	return !i.Start.After(other.End) && !other.Start.After(i.End)
}

func (i Interval) String() string {
	const layout = "04:05.000"
	return i.Start.UTC().Format(layout) + "-" + i.End.UTC().Format(layout)
}

// Source is the way in which a message enters the mesh.
type Source int

// The sources of a message.
const (
	Producer Source = iota // a publish from outside the handlers
	Handler                // an immediate publish from a handler of the Parent
	// FollowUp was emitted with an acknowledgment of the Parent. Its Publish lasts from the start of the Parent's
	// to the first such acknowledgment. Its Group holds only its siblings, which are recorded in order.
	FollowUp
	Dropped // emitted by a handler of the Parent that did not acknowledge
	Closing // the final stage that a close request names
)

// Message is the history of one publish in one queue. A topic publish has a Message for each subscriber.
type Message struct {
	Payload   string
	Execution string    // empty for topics and named queues
	Queue     string    // the full name
	Group     string    // empty unless the queue is FIFO
	Tenant    string    // the group in a concurrent queue that has a group limit
	Due       time.Time // zero unless the message is scheduled

	Source  Source
	Parent  *Message
	IsNamed bool // the Source is Closing, and the close request succeeded

	Publish Interval
	ID      string        // from the receipt; empty if the publish failed
	Code    protocol.Code // of a failed publish

	Runs         []*Run                // in order of their start
	DeadLetters  []protocol.DeadLetter // those that remain at the end
	Observations []Observation
}

func (m *Message) String() string {
	var text strings.Builder
	fmt.Fprintf(&text, "%s in %s, published %v as %s%s", m.Payload, m.Queue, m.Publish, m.ID, m.Code)
	for _, r := range m.Runs {
		fmt.Fprintf(&text, "\n\t%v %s: generation %d, attempt %d %s", r.Interval, r.Worker, r.Generation, r.Attempt, r.Outcome)
		if m.ID != "" && r.MessageID != m.ID {
			fmt.Fprintf(&text, " as %s", r.MessageID)
		}
	}
	for _, o := range m.Observations {
		fmt.Fprintf(&text, "\n\t%v status %q %s", o.Interval, o.State, o.Result)
	}
	return text.String()
}

// Run is one call of a handler.
type Run struct {
	Interval

	Worker              string
	MessageID           string
	Generation, Attempt int
	// Outcome is Cancelled if the handler's context ended or its worker was killed.
	Outcome protocol.Outcome
}

// Kind is the type of an Event.
type Kind string

// The kinds of event. Each comment names the event's target.
const (
	Redrive         Kind = "redrive"          // a queue or execution
	Discard         Kind = "discard"          // a queue, execution or message ID
	Skip            Kind = "skip"             // an execution or message ID
	Release         Kind = "release"          // a queue
	Purge           Kind = "purge"            // a queue, or the execution of a Pipeline
	Cancel          Kind = "cancel"           // a message ID
	Pause           Kind = "pause"            // a queue or execution
	Resume          Kind = "resume"           // a queue or execution
	Close           Kind = "close"            // an execution
	NameEndJob      Kind = "name end job"     // an execution whose close request with an on_end job succeeded
	CancelExecution Kind = "cancel execution" // an execution
	Status          Kind = "status"           // an execution whose State was reported
	Finished        Kind = "finished"         // an execution that a status request reported as finished
	Migrate         Kind = "migrate"          // the broker that all queues are routed to
	WorkerStop      Kind = "worker stop"      // a worker that shut down gracefully
	WorkerFault     Kind = "worker fault"     // a worker that was killed or had a network fault
	MeshFault       Kind = "mesh fault"       // empty; a fault of a router, NATS or a link to the remote broker
)

// Event is an administrative request or a fault. Its interval covers the time in which it may have taken
// effect, which for a failed request extends beyond the error.
type Event struct {
	Interval

	Kind      Kind
	Target    string
	Confirmed bool                     // the request succeeded
	State     protocol.ExecutionState  // of a Status event
	Counts    protocol.ExecutionCounts // of a Status event
}

// Occurred reports whether an event of the given kind may have affected one of the targets during i. Without
// targets, it considers all events of that kind.
func (h *History) Occurred(kind Kind, i Interval, targets ...string) bool {
	return slices.ContainsFunc(h.Events, func(e *Event) bool {
		return e.Kind == kind && e.overlaps(i) && (len(targets) == 0 || slices.Contains(targets, e.Target))
	})
}

// inEffect reports whether a request of the kind set was confirmed before i, and no request of the kind unset
// can have reverted it by the end of i.
func (h *History) inEffect(set, unset Kind, target string, i Interval) bool {
	return slices.ContainsFunc(h.Events, func(e *Event) bool {
		return e.Kind == set && e.Target == target && e.Confirmed && e.End.Before(i.Start) &&
			!h.Occurred(unset, Interval{e.Start, i.End}, target)
	})
}

// Since returns the interval from start to the end of any history.
func Since(start time.Time) Interval {
	return Interval{start, time.Date(9999, 1, 1, 0, 0, 0, 0, time.UTC)}
}

// until returns the interval from the start of any history to end.
func until(end time.Time) Interval { return Interval{End: end} }
