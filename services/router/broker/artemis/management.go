//go:build !no_artemis

package artemis

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/go-stomp/stomp/v3/frame"
	"github.com/nats-io/nuid"
)

// manageAddress is the broker's management address.
const manageAddress = "activemq.management"

// temporaryPrefix starts the names of the driver's temporary queues. The broker applies no memory limit
// to an address that begins with its management address, so replies still arrive at global-max-size. The
// hyphen keeps the names from matching the security settings of activemq.management.#.
const temporaryPrefix = manageAddress + "-waybill."

// manageTimeout limits the wait for management replies.
const manageTimeout = 10 * time.Second

// onBroker is the management resource name of the broker itself.
const onBroker = "broker"

// Management operations of the broker.
const (
	opCreateQueue  = "createQueue"
	opDestroyQueue = "destroyQueue"
)

// Management attributes of a queue.
const (
	messageCount       = "messageCount"
	scheduledCount     = "scheduledCount"
	deliveringCount    = "deliveringCount"
	consumerCount      = "consumerCount"
	addressAttribute   = "address"
	exclusiveAttribute = "exclusive"
	nameAttribute      = "name"
)

func onQueue(name string) string  { return "queue." + name }
func onDivert(name string) string { return "divert." + name }

// managementClient sends concurrent management requests to the broker.
type managementClient struct {
	link *reconnector

	mu         sync.Mutex
	replyQueue string
	calls      map[string]chan<- response
	last       uint64
}

// request invokes an operation on a resource or reads one of its attributes.
type request struct {
	resource  string
	operation string
	arguments []any
	attribute string
}

// response is the result of a request.
type response struct {
	value json.RawMessage
	err   error
}

func newManagementClient(b *Broker) *managementClient {
	d := &managementClient{link: newReconnector(b, "manage"), calls: make(map[string]chan<- response)}
	d.link.prepare = d.open
	return d
}

// open creates and subscribes to the connection's temporary reply queue.
func (d *managementClient) open(ctx context.Context, conn *connection) error {
	reply := temporaryPrefix + "reply." + nuid.Next()
	create, err := requestFrame(createTemporary(reply, anycast))
	if err != nil {
		return err
	}
	b := d.link.b
	version, _ := versionOf(conn.server) // a restart may have changed the version and the frame limit
	b.SetVersion(version, tested)
	b.maxFrame.Store(0)
	if err := conn.do(ctx, create); hasCode(err, codeSendRefused) && !isDiskFull(err) {
		return b.forbidden("manage on " + manageAddress)
	} else if err != nil {
		return err
	}
	id := conn.nextID()
	conn.setHandler(id, d.handleReply)
	switch err := conn.do(ctx, frame.New(frame.SUBSCRIBE, frame.Id, id, frame.Destination, reply, frame.Ack, "auto", "subscription-type", anycast)); {
	case hasCode(err, codeSubscribeRefused):
		return b.forbidden("consume on " + temporaryPrefix + "# and on Waybill's queues")
	case hasCode(err, codeNoDestination), hasCode(err, codeDenied): // the reply queue was not created
		return b.forbidden("edit on mops.broker." + opCreateQueue)
	case err != nil:
		return err
	}
	d.mu.Lock()
	d.replyQueue = reply
	d.mu.Unlock()
	err = b.readDurability(ctx, conn)
	if hasCode(err, codeSendRefused) && !isDiskFull(err) { // the broker sends replies with the user's permissions
		return b.forbidden("send on " + temporaryPrefix + "# and on Waybill's queues and topics")
	}
	return err
}

// requestFrame encodes a request, without reply headers.
func requestFrame(r request) (*frame.Frame, error) {
	f := frame.New(frame.SEND, frame.Destination, manageAddress, "_AMQ_ResourceName", r.resource)
	if r.attribute != "" {
		f.Header.Add("_AMQ_Attribute", r.attribute)
		return f, nil
	}
	f.Header.Add("_AMQ_OperationName", r.operation)
	arguments := r.arguments
	if arguments == nil {
		arguments = []any{}
	}
	body, err := json.Marshal(arguments)
	f.Body = body
	return f, err
}

// handleReply passes a reply to its waiting caller.
func (d *managementClient) handleReply(f *frame.Frame) {
	id := f.Header.Get("correlation-id")
	d.mu.Lock()
	call := d.calls[id]
	delete(d.calls, id)
	d.mu.Unlock()
	if call != nil {
		call <- parseResponse(f)
	}
}

func parseResponse(f *frame.Frame) response {
	var values []json.RawMessage
	if len(f.Body) > 0 {
		if err := json.Unmarshal(f.Body, &values); err != nil {
			return response{err: fmt.Errorf("management reply is not valid JSON: %w", err)}
		}
	}
	var value json.RawMessage
	if len(values) > 0 {
		value = values[0]
	}
	if f.Header.Get("_AMQ_OperationSucceeded") == "true" {
		return response{value: value}
	}
	var text string
	if err := json.Unmarshal(value, &text); err != nil {
		text = string(value)
	}
	return response{err: &managementError{text}}
}

// managementError is the broker's error reply to a request.
type managementError struct{ message string }

func (e *managementError) Error() string { return e.message }

// isManagementError reports whether err is an error reply from the broker.
func isManagementError(err error) bool {
	_, ok := errors.AsType[*managementError](err)
	return ok
}

// isAlreadyExists reports whether err means that the resource to create already exists.
func isAlreadyExists(err error) bool {
	return isManagementError(err) && strings.Contains(err.Error(), "AMQ229204")
}

// resourceNotFound is part of the broker's error for an operation on a resource that does not exist.
const resourceNotFound = "Cannot find resource"

// isNotFound reports whether err means that the resource does not exist.
func isNotFound(err error) bool {
	if !isManagementError(err) {
		return false
	}
	texts := []string{"AMQ229012", "AMQ229017", "Problem while retrieving attribute", resourceNotFound}
	return slices.ContainsFunc(texts, func(text string) bool { return strings.Contains(err.Error(), text) })
}

// call sends all requests at once and waits for all replies. While the disk is full, it uses admin_url if
// that is set. Requests must be idempotent, because all are repeated if the disk fills up during the call.
func (b *Broker) call(ctx context.Context, all ...request) ([]response, error) {
	replies, err := b.management.call(ctx, all...)
	if b.usesJolokia(err) {
		return b.callJolokia(ctx, all...)
	}
	return replies, err
}

// call sends requests on the current management connection.
func (d *managementClient) call(ctx context.Context, all ...request) ([]response, error) {
	conn, err := d.link.live()
	if err != nil {
		return nil, err
	}
	return d.callOn(ctx, conn, all...)
}

func (d *managementClient) callOn(ctx context.Context, conn *connection, all ...request) ([]response, error) {
	ctx, cancel := context.WithTimeout(ctx, manageTimeout)
	defer cancel()
	waits, err := d.post(conn, all)
	if err != nil {
		return nil, err
	}
	defer d.unregister(waits)
	replies := make([]response, len(all))
	for i, wait := range waits {
		select {
		case replies[i] = <-wait.reply:
		case <-conn.done:
			if isDiskFull(conn.ended()) {
				return nil, d.link.b.diskFullError()
			}
			return nil, d.link.b.Wrap("management request failed", conn.ended())
		case <-ctx.Done():
			return nil, d.link.b.Wrap("no reply to management request", ctx.Err())
		}
	}
	return replies, nil
}

// pendingCall is a request that is waiting for its reply.
type pendingCall struct {
	id      string
	replyTo string
	reply   chan response
}

// post sends requests without waiting for the replies.
func (d *managementClient) post(conn *connection, all []request) ([]pendingCall, error) {
	waits := make([]pendingCall, len(all))
	for i, r := range all {
		f, err := requestFrame(r)
		if err != nil {
			d.unregister(waits[:i])
			return nil, err
		}
		waits[i] = d.register()
		f.Header.Add("reply-to", waits[i].replyTo)
		f.Header.Add("correlation-id", waits[i].id)
		conn.send(f, nil)
	}
	return waits, nil
}

func (d *managementClient) register() pendingCall {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.last++
	w := pendingCall{fmt.Sprintf("%s.%d", d.replyQueue, d.last), d.replyQueue, make(chan response, 1)}
	d.calls[w.id] = w.reply
	return w
}

func (d *managementClient) unregister(all []pendingCall) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, w := range all {
		delete(d.calls, w.id)
	}
}

// number returns the response as an integer, or 0 if the resource does not exist.
func (a response) number() (int64, error) {
	if isNotFound(a.err) {
		return 0, nil
	}
	if a.err != nil {
		return 0, a.err
	}
	var n int64
	err := json.Unmarshal(a.value, &n)
	return n, err
}

// text returns the response as a string.
func (a response) text() (string, error) {
	if a.err != nil {
		return "", a.err
	}
	var text string
	err := json.Unmarshal(a.value, &text)
	return text, err
}
