package client

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

const maxSignalTimeout = 365 * 24 * time.Hour

// Signal describes the signal for which a message waits; see Delivery.EmitOn.
type Signal struct {
	// Name has 1 to 128 bytes of printable ASCII, without spaces.
	Name string
	// Timeout is the time after which the message is delivered without the signal, at most one year. It is rounded up to
	// milliseconds. The default is no limit.
	Timeout time.Duration
	// Peek reads the signal without taking it, so that one signal releases many messages.
	Peek bool

	others string // each name of Or, after a NUL byte; a slice would make Signal incomparable
}

// Or returns a wait that ends with the oldest signal of s or of these names, which are at most 16 in all.
// Delivery.Signal reports which one has arrived.
func (s Signal) Or(names ...string) Signal {
	for _, name := range names {
		s.others += "\x00" + name
	}
	return s
}

func (s Signal) names() []string {
	return append([]string{s.Name}, strings.Split(s.others, "\x00")[1:]...)
}

// Signal returns the name of the signal that has released the message of EmitOn. It is empty after a timeout.
func (d *Delivery) Signal() string {
	if d.ResultCount() == 0 {
		return ""
	}
	return d.Header(clientwire.HeaderSignal)
}

// EmitOn is like Emit, but the mesh holds the message until it can take a signal (see Client.SendSignal), or until the
// timeout. It takes the oldest signal of that name, which may have arrived earlier, and no other wait gets that one.
// The message's handler reads the signal's value as the only one of its Results. After a timeout, it has no result.
//
// EmitOn returns the errors of After, and INVALID_ARGS if the signal is invalid.
func (d *Delivery) EmitOn(signal Signal, route string, data []byte, opts ...PublishOption) error {
	return (&Join{delivery: d}).await(signal, route, data, opts)
}

// EmitOn is like Delivery.EmitOn, and makes the held message a member of j.
func (j *Join) EmitOn(signal Signal, route string, data []byte, opts ...PublishOption) error {
	return (&Join{delivery: j.delivery, outer: j}).await(signal, route, data, opts)
}

// await emits the message of j, whose only member is the signal.
func (j *Join) await(signal Signal, route string, data []byte, opts []PublishOption) error {
	if err := clientwire.CheckSignalNames(signal.names(), protocol.CodeInvalidArgs); err != nil {
		return err
	}
	if signal.Timeout < 0 || signal.Timeout > maxSignalTimeout {
		return protocol.Errorf(protocol.CodeInvalidArgs, "invalid timeout %v for the signal %q: must be at most one year, or 0 for no limit", signal.Timeout, signal.Name)
	}
	j.signal, j.state = signal, joinFilled
	return j.delivery.emit(membership{memberOf: j.outer, heldBy: j}, route, data, opts)
}

// setHeaders adds the signal to the headers of a join's message, unless s is zero.
func (s Signal) setHeaders(headers map[string][]string) {
	if s.Name != "" {
		headers[clientwire.HeaderSignal] = []string{strings.Join(s.names(), " ")}
		headers[clientwire.HeaderSignalMode] = []string{clientwire.SignalTake}
	}
	if s.Peek {
		headers[clientwire.HeaderSignalMode] = []string{clientwire.SignalPeek}
	}
	if s.Timeout > 0 {
		headers[clientwire.HeaderSignalTimeout] = []string{strconv.FormatInt(ceilMilliseconds(s.Timeout), 10)}
	}
}

// SignalOptions holds the options of Client.SendSignal.
type SignalOptions struct {
	// ID distinguishes the signals of one name, such as the messages of a chat. It has at most 256 bytes.
	ID string
	// Replace corrects the value of the signal with this name and ID, and runs its message again. That message must be a
	// dead letter, or have been handed back.
	Replace bool
}

// SignalExecution is like SendSignal without options.
func (c *Client) SignalExecution(ctx context.Context, execution, name string, value []byte) (ExecutionStatus, error) {
	return c.SendSignal(ctx, execution, name, value, SignalOptions{})
}

// SendSignal sends a signal, which the execution keeps until a wait takes it (see Delivery.EmitOn). value is any JSON
// value except null, of at most 16 KiB. An empty value means true.
//
// A call with the name and ID of an earlier one changes nothing, and its status has IsDuplicate. SendSignal retries during
// an outage as Publish does, and returns NOT_FOUND for an unknown execution. It returns CONFLICT if the signal has another
// value, if the execution has ended for good, or if a signal without an ID was taken and another message waits for its name.
func (c *Client) SendSignal(ctx context.Context, execution, name string, value []byte, o SignalOptions) (status ExecutionStatus, _ error) {
	switch err := clientwire.CheckSignalNames([]string{name}, protocol.CodeInvalidArgs); {
	case err != nil:
		return status, err
	case len(value) > clientwire.MaxSignalBytes:
		return status, protocol.Errorf(protocol.CodePayloadTooLarge,
			"the value of the signal %q has %d bytes, exceeding the limit of %d: store it elsewhere and send a reference", name, len(value), clientwire.MaxSignalBytes)
	case len(value) > 0 && (!json.Valid(value) || !utf8.Valid(value) || strings.TrimSpace(string(value)) == "null"):
		return status, protocol.Errorf(protocol.CodeInvalidArgs, "invalid value for the signal %q: send one UTF-8 JSON value other than null", name)
	case !utf8.ValidString(o.ID): // JSON would map different ids to one
		return status, protocol.Errorf(protocol.CodeInvalidArgs, "invalid id %.64q for the signal %q: use UTF-8 text", o.ID, name)
	}
	q := clientwire.ExecutionSignalRequest{Name: name, Value: value, ID: o.ID, Replace: o.Replace, Actor: c.name}
	header := nats.Header{clientwire.HeaderRequestID: {rand.Text()}}
	return c.requestExecution(ctx, execution, statusRequest{action: "signal", subject: clientwire.SubjectExecutionSignal, body: q, header: header})
}
