// Package sdkclient makes the SDK calls of a harness.Workload, either in the test's own process or in a
// child process that was compiled against another version of the SDK.
//
// This package is also compiled against the baseline release. It may import only the standard library,
// nats.go and the public packages, and may use only what the baseline's versions of them provide.
package sdkclient

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

const (
	executionPrefix = "workload-" // each queue has its own execution, so that they use several shards
	backoff         = 20 * time.Millisecond
)

// Kind selects how messages are published and consumed.
type Kind string

// The kinds of Target. Group and Observer receive a topic, and Jobs uses the named queue "default".
const (
	Standard Kind = "standard"
	FIFO     Kind = "fifo"
	Group    Kind = "group"
	Observer Kind = "observer"
	Jobs     Kind = "jobs"
)

// Target is the destination of a publish, or a subscription to it.
type Target struct {
	Kind Kind
	Name string // the route, topic or function
}

// Message is the input of a publish.
type Message struct {
	To    Target
	Group string // the FIFO group, or ""
	Data  []byte
}

// Handler handles a delivery and returns protocol.Acknowledged, protocol.Failed or protocol.Rejected.
// It returns protocol.Cancelled if ctx ended first.
type Handler func(ctx context.Context, d *client.Delivery) protocol.Outcome

var errScripted = errors.New("scripted failure")

// handle adapts h to the SDK.
func (h Handler) handle(ctx context.Context, d *client.Delivery) error {
	switch h(ctx, d) {
	case protocol.Acknowledged:
		return nil
	case protocol.Rejected:
		return client.Reject(errScripted)
	case protocol.Cancelled:
		return cmp.Or(ctx.Err(), context.Canceled)
	default:
		return errScripted
	}
}

// Client is a connection to a mesh. It is safe for concurrent use.
type Client interface {
	// Publish publishes m with the SDK's defaults.
	Publish(ctx context.Context, m Message) (*client.Receipt, error)
	// Subscribe passes the messages of a target to h until the client is closed.
	Subscribe(ctx context.Context, to Target, h Handler) error
	// Close deregisters the client and closes its connection.
	Close(ctx context.Context) error
}

// Local is a Client that calls the SDK of this program.
type Local struct{ SDK *client.Client }

// Publish implements Client.
func (l Local) Publish(ctx context.Context, m Message) (*client.Receipt, error) {
	switch m.To.Kind {
	case Group, Observer:
		return l.SDK.Publish(ctx, client.Topic(m.To.Name), m.Data)
	case Jobs:
		return l.SDK.Publish(ctx, client.Job("default", "default", m.To.Name), m.Data)
	case FIFO:
		return l.SDK.Publish(ctx, client.Queue(executionPrefix+m.To.Name, m.To.Name), m.Data, client.MessageGroup(m.Group))
	default:
		return l.SDK.Publish(ctx, client.Queue(executionPrefix+m.To.Name, m.To.Name), m.Data)
	}
}

// Subscribe implements Client.
func (l Local) Subscribe(ctx context.Context, to Target, h Handler) (err error) {
	switch to.Kind {
	case Standard:
		_, err = l.SDK.Work(ctx, executionPrefix+to.Name, to.Name, h.handle, client.Backoff(backoff))
	case FIFO: // a blocked group keeps its order across a redrive
		_, err = l.SDK.Work(ctx, executionPrefix+to.Name, to.Name, h.handle, client.Backoff(backoff), client.FIFO(), client.OnDeadLetter(protocol.DeadLetterBlock))
	case Group:
		_, err = l.SDK.Observe(ctx, to.Name, h.handle, client.Backoff(backoff), client.ConsumerGroup("group"), client.RetainForever())
	case Observer:
		_, err = l.SDK.Observe(ctx, to.Name, h.handle, client.Backoff(backoff), client.ObserverID("observer"), client.RetainForever())
	case Jobs:
		_, err = l.SDK.Handle(ctx, "default", to.Name, func(ctx context.Context, _ []byte) ([]byte, error) {
			return nil, h.handle(ctx, client.JobFromContext(ctx))
		})
	default:
		err = fmt.Errorf("unknown kind %q", to.Kind)
	}
	return err
}

// Close implements Client.
func (l Local) Close(ctx context.Context) error { return l.SDK.Close(ctx) }
