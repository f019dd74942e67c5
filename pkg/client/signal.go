package client

import (
	"context"
	"encoding/json"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

const (
	maxSignalName    = 128
	maxSignalTimeout = 365 * 24 * time.Hour
)

// Signal describes the signal for which a message waits; see Delivery.EmitOn.
type Signal struct {
	// Name has 1 to 128 bytes of printable ASCII, without spaces.
	Name string
	// Timeout is the time after which the message is delivered without the signal, at most one year. It is rounded up to
	// milliseconds. The default is no limit.
	Timeout time.Duration
}

// EmitOn is like Emit, but the mesh holds the message until the execution has received the signal (see
// Client.SignalExecution), or until the timeout. The signal may arrive first. The message's handler reads the signal's value
// as the only one of its Results. After a timeout, it has no result.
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
	if err := checkSignalName(signal.Name); err != nil {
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
		headers[clientwire.HeaderSignal] = []string{s.Name}
	}
	if s.Timeout > 0 {
		headers[clientwire.HeaderSignalTimeout] = []string{strconv.FormatInt(ceilMilliseconds(s.Timeout), 10)}
	}
}

func checkSignalName(name string) error {
	if name == "" || len(name) > maxSignalName || strings.ContainsFunc(name, func(r rune) bool { return r <= ' ' || r > '~' }) {
		return protocol.Errorf(protocol.CodeInvalidArgs, "invalid signal name %.200q: use 1 to %d printable ASCII characters, without spaces", name, maxSignalName)
	}
	return nil
}

// SignalExecution sends a signal, which releases every message of the execution that waits for it now or later (see
// Delivery.EmitOn). value is any JSON value except null, of at most 16 KiB. An empty value means true.
//
// SignalExecution is idempotent, and retries during an outage as Publish does. It returns NOT_FOUND for an unknown
// execution. It returns CONFLICT if the signal has another value, if the execution has ended for good, or if a wait for
// the signal has timed out and no other has begun.
func (c *Client) SignalExecution(ctx context.Context, execution, name string, value []byte) (status ExecutionStatus, _ error) {
	switch err := checkSignalName(name); {
	case err != nil:
		return status, err
	case len(value) > clientwire.MaxSignalBytes:
		return status, protocol.Errorf(protocol.CodePayloadTooLarge,
			"the value of the signal %q has %d bytes, exceeding the limit of %d: store it elsewhere and send a reference", name, len(value), clientwire.MaxSignalBytes)
	case len(value) > 0 && (!json.Valid(value) || !utf8.Valid(value) || strings.TrimSpace(string(value)) == "null"):
		return status, protocol.Errorf(protocol.CodeInvalidArgs, "invalid value for the signal %q: send one UTF-8 JSON value other than null", name)
	}
	q := clientwire.ExecutionSignalRequest{Name: name, Value: value, Actor: c.name}
	return c.requestExecution(ctx, execution, statusRequest{action: "signal", subject: clientwire.SubjectExecutionSignal, body: q})
}
