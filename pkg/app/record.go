package app

import (
	"context"
	"sync"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Recording holds what a handler has sent with the context from Record, in order. Read its fields after the handler has
// returned. In a worker, a handler that fails emits nothing, but the Recording keeps its messages.
type Recording struct {
	// Delivery is the result of the function Delivery, and its method Progress returns the latest progress. It is the
	// first attempt of a stage in the execution "test". A test can change it before it calls the handler. With an empty
	// Route, it stands for a job, which cannot emit.
	Delivery *client.Delivery
	// Emitted has the messages of Emit, After and EmitOn, except the Members of joins.
	Emitted []Recorded
	// Enqueued has the messages of Enqueue. Their handles have no ID.
	Enqueued []Recorded
	// Started has the executions of Start and StartAfter. Name and Args describe the final stage, if there is one.
	Started []Recorded
	// Signals has the calls of Execution.Signal.
	Signals []Recorded
	// Published has the calls of Topic.Publish.
	Published []Recorded

	mu sync.Mutex
}

// Recorded is one entry of a Recording. Fields that do not apply are zero, so reflect.DeepEqual can compare entries.
type Recorded struct {
	// Name is the full name of the job or stage, such as shop.send, or the name of the signal or topic.
	Name string
	// Args has the arguments, the signal's value or the payload, with the type that the handler passed.
	Args any
	// Execution is the id that was passed to a stage's Enqueue, or that of a start or a signal.
	Execution string
	// Members has the members of the join of After, or the inputs of a start.
	Members []Recorded
	// Signal is the signal for which the message of EmitOn waits.
	Signal client.Signal
	// SignalOptions has the options of Execution.SendSignal.
	SignalOptions client.SignalOptions
	// Options has the fields that the publish options have set. It is nil without options and without a OnceField.
	Options *client.Message
}

// Record returns a context with which a unit test can call a handler without a mesh. Calls with that context validate
// and encode their values as in a worker, and are added to the Recording instead of being sent. The handler of a
// JoinStage also needs NewResults.
//
// A call that the Recording has no field for, such as Function.Call or Handle.Result, returns UNSUPPORTED. EnqueueTx and
// StartTx use their transaction as usual.
func Record(ctx context.Context) (context.Context, *Recording) {
	r := &Recording{Delivery: &client.Delivery{Execution: "test", Route: "test", Attempt: 1, MaxRetries: protocol.DefaultMaxRetries}}
	return context.WithValue(ctx, attemptKey{}, &attempt{delivery: r.Delivery, recording: r}), r
}

// recordingOf returns nil unless ctx comes from Record.
func recordingOf(ctx context.Context) *Recording {
	if at, ok := ctx.Value(attemptKey{}).(*attempt); ok {
		return at.recording
	}
	return nil
}

func (r *Recording) add(list *[]Recorded, entry Recorded) {
	r.mu.Lock()
	defer r.mu.Unlock()
	*list = append(*list, entry)
}

func (r *Recording) addFollowUp(m *outgoing, f *followUp) {
	r.mu.Lock()
	defer r.mu.Unlock()
	entry, list := m.describe(""), &r.Emitted
	entry.Signal, entry.Members = f.signal, f.members
	if f.outer != nil {
		list = &f.outer.members
	}
	*list = append(*list, entry)
}

// addStart records a start. final may be nil.
func (r *Recording) addStart(s *settings, final *outgoing) {
	entry := Recorded{Execution: s.id}
	for _, m := range s.messages {
		if m == final {
			entry = m.describe(s.id) // it precedes the inputs
		} else {
			entry.Members = append(entry.Members, m.describe(""))
		}
	}
	r.add(&r.Started, entry)
}

func (m *outgoing) describe(execution string) Recorded {
	return Recorded{Name: m.target.name, Args: m.args, Execution: execution, Options: describeOptions(m.opts)}
}

func describeOptions(opts []client.PublishOption) *client.Message {
	if len(opts) == 0 {
		return nil
	}
	m := new(client.Message)
	for _, opt := range opts {
		opt.Apply(m)
	}
	return m
}
