package client

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// NATS discards a publish or subscription that the connection's permissions deny, and reports only
// its subject, asynchronously. This file turns such a report into an error of the denied operation.

// errDenied is the result of a request that NATS denied. The caller converts it to FORBIDDEN.
var errDenied = errors.New("NATS denied the request")

// denials cancels the pending requests whose subject NATS has denied.
type denials struct {
	mu      sync.Mutex
	pending map[*context.CancelCauseFunc]string // subject of each request
	// checked holds the subjects whose denial is returned by deniesSubscription, and so needs no log
	// entry.
	checked sync.Map
}

// watch returns a context that is canceled with errDenied if subject is denied before stop is called.
func (d *denials) watch(ctx context.Context, subject string) (_ context.Context, stop func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.pending == nil {
		d.pending = make(map[*context.CancelCauseFunc]string)
	}
	d.pending[&cancel] = subject
	return ctx, func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		delete(d.pending, &cancel)
		cancel(nil)
	}
}

// deny cancels the pending requests to subject. It reports whether a caller receives the denial.
func (d *denials) deny(subject string) bool {
	_, reported := d.checked.Load(subject)
	d.mu.Lock()
	defer d.mu.Unlock()
	for cancel, watched := range d.pending {
		if watched == subject {
			(*cancel)(errDenied)
			reported = true
		}
	}
	return reported
}

// onDenied fails the pending operations on a denied subject. It reports whether callers receive the
// denial as an error.
func (c *Client) onDenied(subject string) bool {
	rest, isPublish := strings.CutPrefix(subject, clientwire.UserSubject(c.user, clientwire.SubjectShard))
	if !isPublish {
		// A user that may not subscribe to a call's reply subject may not send the call either.
		return c.denials.deny(subject) || strings.HasPrefix(subject, clientwire.CallPrefix+c.user+".")
	}
	_, destination, _ := strings.Cut(rest, ".")
	err := c.publishForbidden(destination)
	for _, p := range c.openPublishers() {
		p.deny(clientwire.Prefix+"pub."+destination, err)
	}
	return true
}

// deniesSubscription reports whether NATS denies a subscription to subject. It takes a round trip
// on a server with authentication.
func (c *Client) deniesSubscription(ctx context.Context, subject string) (denied bool, err error) {
	if !c.secured {
		return false, nil
	}
	ctx, cancel := withDefaultTimeout(ctx, defaultRequestTimeout)
	defer cancel()
	if err := c.waitConnected(ctx); err != nil {
		return false, err
	}
	c.denials.checked.Store(subject, true)
	// nats.go reports a denial only to a synchronous subscription. This one is in no queue group, so
	// it takes no message from another subscriber.
	sub, err := c.nc.SubscribeSync(subject)
	if err != nil {
		return false, sendError(err)
	}
	defer sub.Unsubscribe() //nolint:errcheck // fails only if the connection is closed
	if err := c.nc.FlushWithContext(ctx); err != nil {
		return false, requestError(ctx, subject, err)
	}
	if _, err := sub.NextMsg(0); errors.Is(err, nats.ErrPermissionViolation) {
		return true, nil
	}
	c.denials.checked.Delete(subject)
	return false, nil
}

// forbidden returns the error for an action that NATS denied, such as "call function f".
func (c *Client) forbidden(action string) error {
	who := "user " + c.user
	if c.user == protocol.LocalUser {
		who = "this NATS login"
	}
	return protocol.Errorf(protocol.CodeForbidden, "%s may not %s (an administrator can list roles and restrictions with `waybill user ls`)", who, action)
}

// publishForbidden returns the error for a denied publish. destination is the end of its subject,
// such as queue.<execution>.<route>.
func (c *Client) publishForbidden(destination string) error {
	const result = "; nothing was stored"
	kind, name, _ := strings.Cut(destination, ".")
	first, rest, _ := strings.Cut(name, ".")
	switch kind {
	case "topic":
		return c.forbidden("publish to " + scope.TopicPrefix + name + result)
	case "job":
		return c.forbidden(fmt.Sprintf("enqueue jobs for namespace %s in %s", first, scope.JobsQueue(rest)) + result)
	default:
		return c.forbidden("publish to " + scope.ScopedName(first, rest) + result)
	}
}

// jobRuns keeps a denied job from failing later jobs of a PublishMany batch. Each publish of a
// batch names its predecessor in the same queue, and the router rejects it if that predecessor
// never arrived. Permissions depend on a job's namespace, so a queue can receive both denied and
// permitted jobs. The key is the queue.
type jobRuns map[string]*jobRun

// jobRun is a series of consecutive jobs with one subject, which NATS permits or denies together.
type jobRun struct {
	subject     string
	predecessor uint64  // sequence number of the publish before the run
	latest      *Future // nil until a job of the run has been sent
}

// publish sends a job of batch. If the job starts a new run, publish first waits for the result of
// the previous run, and removes that run from the batch's order if it was denied.
func (runs jobRuns) publish(ctx context.Context, p *Publisher, batch *producer, m *Message) (*Future, error) {
	queue := m.To.shardKey
	run := runs[queue]
	if run == nil || run.subject != m.To.subject {
		if run != nil && run.latest != nil && run.latest.wasDenied(ctx) {
			batch.last[queue] = run.predecessor
		}
		run = &jobRun{subject: m.To.subject, predecessor: batch.last[queue]}
		runs[queue] = run
	}
	f, err := p.publishAs(ctx, batch, m)
	if err == nil {
		run.latest = f
	}
	return f, err
}

// wasDenied waits for the result and reports whether NATS denied the publish.
func (f *Future) wasDenied(ctx context.Context) bool {
	select {
	case <-f.done:
		return f.call.denied
	case <-ctx.Done():
		return false
	}
}
