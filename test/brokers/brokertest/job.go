package brokertest

import (
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// Each case uses its execution ID as the name of its queue and as the namespace of its functions.

// define defines the test's named queue or fails the test.
func (s *suite) define(config string) protocol.DefineReply {
	s.Helper()
	return registryRequest[protocol.DefineReply](s, clientwire.SubjectDefine, protocol.DefineRequest{Queue: s.execution, Config: json.RawMessage(config)})
}

// tryDefine defines a queue and returns the error, if any.
func (s *suite) tryDefine(queue, config string) *protocol.Error {
	s.Helper()
	_, err := request[protocol.DefineReply](s, clientwire.SubjectDefine, protocol.DefineRequest{Queue: queue, Config: json.RawMessage(config)})
	if err != nil {
		return protocol.AsError(err)
	}
	return nil
}

// jobWorker returns a worker that runs jobs for the given functions in the test's namespace.
func (s *suite) jobWorker(functions ...string) *worker {
	s.Helper()
	w := s.unregistered()
	for _, f := range functions {
		w.functions = append(w.functions, clientwire.DeclaredFunction{Namespace: s.execution, ID: f})
	}
	w.register()
	return w
}

// enqueue publishes a job to the test's queue.
func (s *suite) enqueue(function, data string) protocol.PublishAck {
	s.Helper()
	ack, refused := s.tryPublish(clientwire.PublishJobSubject(s.execution, s.execution), []byte(data), jobHeader(function))
	if refused != nil {
		s.Fatalf("enqueueing for %s: %v", function, refused)
	}
	return ack
}

func jobHeader(function string) nats.Header {
	return nats.Header{protocol.HeaderFunction: {function}}
}

// callEnqueue submits a job by calling the mesh's built-in enqueue function.
func (s *suite) callEnqueue(q wire.EnqueueRequest) (wire.EnqueueReply, error) {
	s.Helper()
	return request[wire.EnqueueReply](s, clientwire.FunctionSubject(protocol.DefaultNamespace, protocol.FunctionEnqueue), q)
}

func (s *suite) jobs() wire.QueueInfo {
	s.Helper()
	return s.queueNamed(scope.JobsQueue(s.execution))
}

// awaitDone waits until all jobs of the test's queue are done or dead.
func (s *suite) awaitDone(dead int64) wire.QueueInfo {
	s.Helper()
	return s.settled(scope.JobsQueue(s.execution), dead)
}

// jobRuns checks that a job reaches its function unchanged, whether it was published to the queue's
// subject or submitted by calling the mesh's enqueue function.
func (s *suite) jobRuns() {
	s.define(`{}`)
	w := s.jobWorker("text::upper")
	ack := s.enqueue("text::upper", `{"text": "a"}`)
	equal(s, "broker", ack.Broker, s.Broker)
	d := w.next()
	equal(s, "id", d.id(), ack.MessageID)
	equal(s, "data", string(d.Data), `{"text": "a"}`)
	equal(s, "function", d.Header.Get(protocol.HeaderFunction), "text::upper")
	equal(s, "namespace", d.Header.Get(protocol.HeaderNamespace), s.execution)
	equal(s, "attempt", d.attempt(), 1)
	equal(s, "time limit", d.Header.Get(protocol.HeaderTimeout), strconv.Itoa(protocol.DefaultTimeoutMs))
	d.end(protocol.Acknowledged)
	const parent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"
	reply, err := s.callEnqueue(wire.EnqueueRequest{
		Queue: s.execution, Namespace: s.execution, FunctionID: "text::upper", Data: json.RawMessage(`[1,null]`), ReceiptID: "r-1", Traceparent: parent, Baggage: "tenant=7",
	})
	if err != nil || reply.ReceiptID != "r-1" {
		s.Fatalf("enqueueing by a call: %+v, %v", reply, err)
	}
	d = w.next()
	equal(s, "data", string(d.Data), `[1,null]`)
	equal(s, "receipt", d.Header.Get(protocol.HeaderReceipt), "r-1")
	equal(s, "traceparent", d.Header.Get(protocol.HeaderTraceparent), parent)
	equal(s, "baggage", d.Header.Get(protocol.HeaderBaggage), "tenant=7")
	d.end(protocol.Failed)
	again := w.next()
	equal(s, "attempt", again.attempt(), 2)
	equal(s, "id", again.id(), d.id())
	equal(s, "receipt", again.Header.Get(protocol.HeaderReceipt), "r-1")
	again.end(protocol.Acknowledged)
	q := s.awaitDone(0)
	equal(s, "acknowledged", q.Counters[wire.CountAcknowledged], 2)
}

// jobDefined checks that a definition reports whether it changed the queue and warns about ignored
// settings. An invalid definition changes nothing.
func (s *suite) jobDefined() {
	first := s.define(`{"max_retries": 5, "max_priority": 5, "poll_interval_ms": 100}`)
	equal(s, "changed", first.Changed, true)
	warnings := 1 // poll_interval_ms is ignored and always causes a warning
	if !s.Capabilities.Priorities {
		warnings++
	}
	equal(s, "warnings", len(first.Warnings), warnings)
	equal(s, "changed again", s.define(`{"max_retries": 5, "max_priority": 5, "poll_interval_ms": 100}`).Changed, false)
	equal(s, "changed to another", s.define(`{"max_retries": 4, "poll_interval_ms": null}`).Changed, true)
	for config, code := range map[string]protocol.Code{
		`{"max_priority": 9}`: protocol.CodeConflict, `{"max_priority": null}`: protocol.CodeConflict,
		`{"type": "fifo"}`: protocol.CodeInvalidArgs, `{"concurrency": 0}`: protocol.CodeInvalidArgs, `{"retries": 1}`: protocol.CodeInvalidArgs, `7`: protocol.CodeInvalidArgs,
	} {
		refused := s.tryDefine(s.execution, config)
		if refused == nil || refused.Code != code || code == protocol.CodeConflict && !strings.Contains(refused.Message, s.execution) {
			s.Errorf("%s: %v, want %s", config, refused, code)
		}
	}
	for name, code := range map[string]protocol.Code{
		"": protocol.CodeInvalidArgs, " ": protocol.CodeInvalidArgs, s.execution + " ": protocol.CodeInvalidArgs,
		s.execution + ".dlq": protocol.CodeInvalidName, "a b": protocol.CodeInvalidName, "a/b": protocol.CodeInvalidName,
	} {
		if refused := s.tryDefine(name, `{}`); refused == nil || refused.Code != code {
			s.Errorf("queue name %q: got %v, want %s", name, refused, code)
		}
	}
	equal(s, "policy", mustRequest[protocol.QueueOptions](s, wire.OpPolicy.Subject, wire.PolicyRequest{Queue: scope.JobsQueue(s.execution)}).MaxRetries, 4)
	page := mustRequest[wire.DefinitionsPage](s, wire.OpDefinitions.Subject, wire.DefinitionsRequest{Queue: s.execution})
	want := wire.DefaultQueueDefinition()
	want.MaxRetries, want.MaxPriority = 4, 5
	if len(page.Queues) != 1 || page.Queues[0].Options != want.QueueOptions {
		s.Errorf("got definition %+v, want %+v", page.Queues, want)
	}
	all := mustRequest[wire.DefinitionsPage](s, wire.OpDefinitions.Subject, wire.DefinitionsRequest{})
	if !slices.ContainsFunc(all.Queues, func(q wire.DefinedQueue) bool { return q.Queue == protocol.DefaultQueue }) {
		s.Errorf("the default queue is not listed")
	}
}

// jobRefused checks that invalid jobs are rejected and not stored.
func (s *suite) jobRefused() {
	subject := clientwire.PublishJobSubject(s.execution, s.execution)
	_, refused := s.tryPublish(subject, nil, jobHeader("f"))
	if refused == nil || refused.Code != protocol.CodeNotFound || !strings.Contains(refused.Message, "queue define") {
		s.Errorf("undefined queue: got %v, want NOT_FOUND", refused)
	}
	s.define(`{"type": "fifo", "message_group_field": "session"}`)
	for what, one := range map[string]struct {
		header nats.Header
		data   string
		code   protocol.Code
	}{
		"no function":        {nats.Header{}, `{"session": "a"}`, protocol.CodeInvalidArgs},
		"a bad function":     {jobHeader("a b"), `{"session": "a"}`, protocol.CodeInvalidName},
		"an own function":    {jobHeader(clientwire.FunctionRedrive), `{"session": "a"}`, protocol.CodeForbidden},
		"a reserved name":    {nats.Header{protocol.HeaderFunction: {"f"}, "Waybill-Epoch": {"1"}}, `{"session": "a"}`, protocol.CodeReservedHeader},
		"a namespace header": {nats.Header{protocol.HeaderFunction: {"f"}, protocol.HeaderNamespace: {"other"}}, `{"session": "a"}`, protocol.CodeReservedHeader},
		"no group":           {jobHeader("f"), `{}`, protocol.CodeInvalidArgs},
		"an empty group":     {jobHeader("f"), `{"session": ""}`, protocol.CodeInvalidArgs},
		"no such group":      {jobHeader("f"), `{"session": {"id": 1}}`, protocol.CodeInvalidArgs},
		"no object":          {jobHeader("f"), `"session"`, protocol.CodeInvalidArgs},
		"no JSON":            {jobHeader("f"), `{`, protocol.CodeInvalidArgs},
	} {
		if _, refused := s.tryPublish(subject, []byte(one.data), one.header); refused == nil || refused.Code != one.code {
			s.Errorf("%s: %v, want %s", what, refused, one.code)
		}
	}
	for what, q := range map[string]wire.EnqueueRequest{
		"no queue":    {FunctionID: "f"},
		"no function": {Queue: s.execution},
		"no group":    {Queue: s.execution, FunctionID: "f", Data: json.RawMessage(`{}`)},
		"a receipt":   {Queue: s.execution, FunctionID: "f", Data: json.RawMessage(`{"session": 1}`), ReceiptID: strings.Repeat("x", 300)},
	} {
		if _, err := s.callEnqueue(q); protocol.CodeOf(err) != protocol.CodeInvalidArgs {
			s.Errorf("enqueue call with %s: got %v, want INVALID_ARGS", what, err)
		}
	}
	if _, refused := s.tryPublish(clientwire.PublishQueueSubject(s.execution, "r"), nil, jobHeader("f")); refused == nil || refused.Code != protocol.CodeReservedHeader {
		s.Errorf("job headers in a queue publish: got %v, want RESERVED_HEADER", refused)
	}
	equal(s, "jobs", s.jobs().Ready, 0)
	s.enqueue("f", `{"session": 7}`)
	// The count is eventual: while the job travels from the broker to the router, neither counts
	// it.
	s.eventually("the valid job to be ready", func() bool { return s.jobs().Ready == 1 })
}

// jobIsJSON checks that a standard queue also rejects payloads that are not JSON, and that an empty
// payload becomes null.
func (s *suite) jobIsJSON() {
	s.define(`{}`)
	for _, data := range []string{"{", "a", "1 2", "\"\xff\""} {
		if _, refused := s.tryPublish(clientwire.PublishJobSubject(s.execution, s.execution), []byte(data), jobHeader("f")); refused == nil || refused.Code != protocol.CodeInvalidArgs {
			s.Errorf("%q: %v", data, refused)
		}
	}
	equal(s, "jobs", s.jobs().Ready, 0)
	w := s.jobWorker("f")
	s.enqueue("f", "")
	d := w.next()
	equal(s, "empty payload", string(d.Data), "null")
	d.end(protocol.Acknowledged)
}

// jobWaits checks that jobs whose function has no worker stay queued without consuming attempts or
// blocking other jobs, and that the function is looked up only once.
func (s *suite) jobWaits() {
	s.define(`{"concurrency": 4}`)
	const n = 100
	// Without a worker of its own, a remote queue is consumed only while other cases have job workers.
	// Each interruption would requeue the jobs and cause another lookup.
	w := s.jobWorker("there")
	for i := range n {
		s.enqueue("missing", strconv.Itoa(i))
		s.enqueue("there", strconv.Itoa(i))
	}
	for range n {
		w.next().end(protocol.Acknowledged)
	}
	s.eventually("the unserved jobs to be counted", func() bool {
		q := s.jobs()
		return q.Ready == n && len(q.Unserved) == 1 && q.Unserved[0].Jobs == n
	})
	q := s.jobs()
	equal(s, "function", q.Unserved[0].ID, "missing")
	equal(s, "lookups", q.Unserved[0].Lookups, 1)
	late := s.jobWorker("missing")
	came := map[string]bool{} // a standard queue guarantees no order
	for range n {
		d := late.next()
		came[string(d.Data)] = true
		equal(s, "attempt", d.attempt(), 1)
		d.end(protocol.Acknowledged)
	}
	equal(s, "jobs", len(came), n)
	equal(s, "delivered", s.awaitDone(0).Counters[wire.CountDelivered], 2*n)
}

// jobConcurrency checks the queue's concurrency limit across all workers and functions, a change of
// that limit, and a worker's own limit.
func (s *suite) jobConcurrency() {
	s.define(`{"concurrency": 3}`)
	all := make(chan delivery, 64)
	s.jobWorker("f", "g").forwardTo(all)
	s.jobWorker("f").forwardTo(all)
	for i := range 8 {
		s.enqueue([]string{"f", "g"}[i%2], "{}")
	}
	var held []delivery
	take := func(n int) {
		for range n {
			held = append(held, s.next(all))
		}
		s.consistently("no deliveries above the limit", func() bool { return len(all) == 0 })
	}
	take(3)
	s.define(`{"concurrency": 5}`)
	take(2)
	for _, d := range held {
		d.end(protocol.Acknowledged)
	}
	held = nil
	take(3)
	for _, d := range held {
		d.end(protocol.Acknowledged)
	}
	s.awaitDone(0)
	one := s.unregistered()
	one.functions = []clientwire.DeclaredFunction{{Namespace: s.execution, ID: "h", Concurrency: 1}}
	one.register()
	s.enqueue("h", "1")
	s.enqueue("h", "2")
	d := one.next()
	s.consistently("one at once", func() bool { return len(one.deliveries) == 0 })
	s.enqueue("f", "3")
	s.next(all).end(protocol.Acknowledged)
	d.end(protocol.Acknowledged)
	one.next().end(protocol.Acknowledged)
	s.awaitDone(0)
}

// jobOrder checks that the jobs of a group run in order, even after a failure, while different
// groups run concurrently.
func (s *suite) jobOrder() {
	s.define(`{"type": "fifo", "message_group_field": "session", "backoff_ms": 1, "concurrency": 2}`)
	w := s.jobWorker("f")
	for _, job := range []string{"A", "B", "C"} {
		s.enqueue("f", fmt.Sprintf(`{"session": "x", "job": %q}`, job))
	}
	name := func(d delivery) string {
		var data struct {
			Job string `json:"job"`
		}
		if err := json.Unmarshal(d.Data, &data); err != nil {
			s.Errorf("invalid job payload %s: %v", d.Data, err)
		}
		return data.Job + d.Header.Get(protocol.HeaderAttempt)
	}
	d := w.next()
	s.enqueue("f", `{"session": 5, "job": "D"}`)
	other := w.next()
	equal(s, "another group's", name(other), "D1")
	equal(s, "group", other.Header.Get(protocol.HeaderGroup), "5")
	other.end(protocol.Acknowledged)
	for _, want := range []string{"A1", "A2", "B1", "C1"} {
		equal(s, "next", name(d), want)
		if want == "A1" {
			d.end(protocol.Failed)
		} else {
			d.end(protocol.Acknowledged)
		}
		if want != "C1" {
			d = w.next()
		}
	}
	q := s.awaitDone(0)
	equal(s, "type", q.Type, protocol.TypeFIFO)
}

// jobTimeout checks that exceeding the queue's timeout fails an attempt, and that the last timeout
// dead-letters the job.
func (s *suite) jobTimeout() {
	s.define(`{"timeout_ms": 200, "max_retries": 2, "backoff_ms": 1}`)
	w := s.jobWorker("f")
	s.enqueue("f", "{}")
	late := w.next()
	equal(s, "attempt", w.next().attempt(), 2)
	late.end(protocol.Acknowledged) // this attempt has already timed out
	q := s.awaitDone(1)
	equal(s, "failed", q.Counters[wire.CountFailed], 2)
	page := s.listDeadLetters(wire.DLQListRequest{Queue: scope.JobsQueue(s.execution)})
	equal(s, "reason", page.DeadLetters[0].Reason, protocol.ReasonTimeout)
	s.define(`{"max_retries": 1, "timeout_ms": null}`)
	equal(s, "redriven", s.deadLetterOp(wire.OpDLQRedrive.Subject, wire.DLQOpRequest{Queue: scope.JobsQueue(s.execution)}), 1)
	d := w.next()
	equal(s, "attempt", d.attempt(), 1)
	equal(s, "function", d.Header.Get(protocol.HeaderFunction), "f")
	d.end(protocol.Failed)
	s.awaitDone(1)
}

// jobRetryLimit checks the default of three attempts with a backoff of 1 s and 2 s. The delays are
// not checked if the broker has a fixed delay.
func (s *suite) jobRetryLimit() {
	s.define(`{}`)
	w := s.jobWorker("f")
	s.enqueue("f", "{}")
	var failed time.Time
	for attempt, wait := range []time.Duration{0, time.Second, 2 * time.Second} {
		d := w.next()
		equal(s, "attempt", d.attempt(), attempt+1)
		if waited := d.arrived.Sub(failed); attempt > 0 && !s.hasFixedDelay() && waited < wait {
			s.Errorf("attempt %d arrived after %v, want at least %v", attempt+1, waited, wait)
		}
		failed = time.Now()
		d.end(protocol.Failed)
	}
	q := s.awaitDone(1)
	equal(s, "failed", q.Counters[wire.CountFailed], 3)
}

// jobPriority checks that jobs run in descending order of the payload's priority field.
func (s *suite) jobPriority() {
	if !s.Capabilities.Priorities {
		return // the priority test in order.go checks that this broker warns instead
	}
	s.define(`{"max_priority": 9, "priority_field": "urgency", "concurrency": 1}`)
	for _, data := range []string{`{"urgency": 1}`, `{"urgency": 300}`, `{"urgency": "no"}`, `{"urgency": 5}`, `[]`} {
		s.enqueue("f", data)
	}
	w := s.jobWorker("f")
	for _, want := range []string{`{"urgency": 300}`, `{"urgency": 5}`, `{"urgency": 1}`, `{"urgency": "no"}`, `[]`} {
		d := w.next()
		equal(s, "job", string(d.Data), want)
		d.end(protocol.Acknowledged)
	}
	s.awaitDone(0)
}

// jobNamespaces checks that a job runs the function of the namespace in which it was enqueued.
func (s *suite) jobNamespaces() {
	s.define(`{}`)
	one, other := s.jobWorker("f"), s.unregistered()
	other.functions = []clientwire.DeclaredFunction{{Namespace: s.execution + "-2", ID: "f"}}
	other.register()
	s.enqueue("f", "1")
	if _, err := s.callEnqueue(wire.EnqueueRequest{Queue: s.execution, Namespace: s.execution + "-2", FunctionID: "f", Data: json.RawMessage("2")}); err != nil {
		s.Fatal(err)
	}
	for want, w := range map[string]*worker{"1": one, "2": other} {
		d := w.next()
		equal(s, "job", string(d.Data), want)
		d.end(protocol.Acknowledged)
	}
	s.awaitDone(0)
}

// jobQueueRemoved checks that removing a non-empty queue requires a purge, and that a removed queue
// rejects jobs.
func (s *suite) jobQueueRemoved() {
	s.define(`{}`)
	s.enqueue("f", "{}")
	_, err := request[wire.QueueRemoveReply](s, wire.OpQueueRemove.Subject, wire.QueueRemoveRequest{Queue: s.execution})
	if protocol.CodeOf(err) != protocol.CodeConflict {
		s.Errorf("removing a queue with a job: %v, want CONFLICT", err)
	}
	refused := s.tryDefine(s.execution, `{"type": "fifo", "message_group_field": "g"}`)
	if refused == nil || refused.Code != protocol.CodeConflict || !strings.Contains(refused.Message, "message_group_field") {
		s.Errorf("adding message groups to a non-empty queue: got %v, want CONFLICT", refused)
	}
	removed := mustRequest[wire.QueueRemoveReply](s, wire.OpQueueRemove.Subject, wire.QueueRemoveRequest{Queue: s.execution, Purge: true})
	equal(s, "removed", removed.Removed, true)
	equal(s, "discarded", removed.Discarded, 1)
	if _, refused := s.tryPublish(clientwire.PublishJobSubject(s.execution, s.execution), nil, jobHeader("f")); refused == nil || refused.Code != protocol.CodeNotFound {
		s.Errorf("job for a removed queue: got %v, want NOT_FOUND", refused)
	}
	equal(s, "removed again", mustRequest[wire.QueueRemoveReply](s, wire.OpQueueRemove.Subject, wire.QueueRemoveRequest{Queue: s.execution}).Removed, false)
	s.define(`{"max_priority": 3}`)
	w := s.jobWorker("f")
	s.enqueue("f", "1")
	equal(s, "job", string(w.next().Data), "1")
}

// jobsOverRestart checks that a queue's definition, backlog and in-flight jobs survive a restart.
func (s *suite) jobsOverRestart() {
	s.define(`{"type": "fifo", "message_group_field": "session", "max_retries": 7}`)
	w := s.jobWorker("f")
	s.enqueue("f", `{"session": 1, "n": 1}`)
	s.enqueue("f", `{"session": 1, "n": 2}`)
	s.enqueue("missing", `{"session": 2}`)
	d := w.next()
	s.Restart(s.T)
	if !s.Capabilities.SurvivesFailover {
		d = w.next()
		equal(s, "again", string(d.Data), `{"session": 1, "n": 1}`)
	}
	d.end(protocol.Acknowledged)
	second := w.next()
	equal(s, "next", string(second.Data), `{"session": 1, "n": 2}`)
	equal(s, "max retries", second.Header.Get(protocol.HeaderMaxRetries), "7")
	second.end(protocol.Acknowledged)
	late := s.jobWorker("missing")
	waited := late.next()
	equal(s, "attempt", waited.attempt(), 1)
	waited.end(protocol.Acknowledged)
	s.awaitDone(0)
	s.enqueue("f", `{"session": 1, "n": 3}`)
	w.next().end(protocol.Acknowledged)
	s.awaitDone(0)
}
