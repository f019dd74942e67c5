package client

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"math"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/frame"
)

// Emit adds a follow-up: a message to a route of the delivery's execution that is stored if and only if the
// delivery is acknowledged. An attempt that fails, times out or is revoked emits nothing, so retries do not
// multiply a pipeline's work. Each follow-up takes effect exactly once.
//
// Emit copies data and does not block. Follow-ups keep their order and continue the handler's trace. It is safe
// for concurrent use.
//
// A goroutine that calls Emit after the handler has succeeded is too late for the acknowledgment. Emit then logs an error and
// blocks like Client.Publish, and the mesh stores the message as a dead letter of the execution. After any other outcome,
// Emit stores nothing and returns INVALID_ARGS.
//
// Emit returns UNSUPPORTED for the delivery of a job or a topic. It returns PAYLOAD_TOO_LARGE if data exceeds the
// mesh's payload limit, and once the follow-ups would exceed 3.75 MiB, counting about 150 bytes of overhead each, or
// 15/16 of a smaller NATS max_payload. An error does not affect the other follow-ups. If the mesh refuses a follow-up,
// for example because its broker lacks an option, the handler's message is dead-lettered.
func (d *Delivery) Emit(route string, data []byte, opts ...PublishOption) error {
	return d.emit(membership{}, route, data, opts)
}

// EmittedBytes returns the size of the follow-ups so far, and the limit that they share with the result.
func (d *Delivery) EmittedBytes() (used, limit int) {
	d.emitted.mu.Lock()
	defer d.emitted.mu.Unlock()
	return d.emitted.size, d.followUpLimit()
}

// FollowUps returns the messages that the running handler has emitted, including those of joins. It is meant for unit
// tests, which can pass a Delivery with an Execution and a Route to a Handler. Such a delivery sends nothing.
func (d *Delivery) FollowUps() (all []protocol.StageMessage) {
	d.emitted.mu.Lock()
	defer d.emitted.mu.Unlock()
	for f := range frame.FollowUps(d.emitted.frame) { //nolint:errcheck // the buffer has encoded the frame, so it is valid
		all = append(all, newStageMessage(f))
	}
	for _, p := range d.emitted.pending {
		all = append(all, newStageMessage(p.followUp))
	}
	return all
}

func (d *Delivery) followUpLimit() int {
	if d.assignment.worker == nil {
		return frame.MaxFollowUpsSize(math.MaxInt64)
	}
	return frame.MaxFollowUpsSize(d.assignment.worker.c.nc.MaxPayload())
}

func (d *Delivery) emit(joins membership, route string, data []byte, opts []PublishOption) error {
	ctx := context.Background()
	if d.handlerCtx.Context != nil { // otherwise a test has created the delivery
		ctx = &d.handlerCtx
	}
	if d.Route == "" {
		return protocol.Errorf(protocol.CodeUnsupported, "cannot emit to %.200q: only the handler of an execution's route can emit; publish the message instead", route)
	}
	m := newMessage(Queue(d.Execution, route), data, opts)
	f, err := m.encodeIn(ctx, d.Execution)
	if err == nil && joins.heldBy != nil {
		err = m.checkHoldable(route)
	}
	if err != nil {
		return err
	}
	if labels := d.header[protocol.HeaderLabels]; labels != nil && f.Headers[protocol.HeaderLabels] == nil { // the mesh would add them, so they count toward the limit
		if f.Headers == nil {
			f.Headers = make(map[string][]string, 1)
		}
		f.Headers[protocol.HeaderLabels] = labels
	}
	if err = d.emitted.add(&f, joins, d.Execution, d.followUpLimit()); errors.Is(err, errLate) {
		return d.publishLate(route, m, joins)
	}
	return err
}

// encodeIn is like encode for a message that must go to a route of the execution.
func (m *Message) encodeIn(ctx context.Context, execution string) (frame.FollowUp, error) {
	msg, err := m.encode(ctx)
	if err != nil {
		return frame.FollowUp{}, err
	}
	route := m.To.routeIn(execution)
	if route == "" {
		return frame.FollowUp{}, protocol.Errorf(protocol.CodeInvalidArgs, "invalid destination: use a client.Queue of execution %.200q", execution)
	}
	return frame.FollowUp{Route: route, Headers: msg.Header, Body: msg.Data}, nil
}

// routeIn returns the route of d if d is a queue of the execution, and "" otherwise.
func (d Destination) routeIn(execution string) string {
	if route, ok := strings.CutPrefix(d.shardKey, scope.ScopedName(execution, "")); ok {
		return route
	}
	return ""
}

// membership places a follow-up in the joins of its handler.
type membership struct {
	memberOf *Join // nil if the follow-up inherits the delivery's join
	heldBy   *Join // the join whose message it is, if any
}

func (m membership) isWithin(state joinState) bool {
	return cmp.Or(m.heldBy, m.memberOf).isWithin(state)
}

// setHeaders adds the headers with the numbers of the joins, and any awaited signal, to f.
func (m membership) setHeaders(f *frame.FollowUp) {
	const placeholder = "99999" // reserves space for the number, which is assigned when the buffer is sealed
	if m != (membership{}) && f.Headers == nil {
		f.Headers = make(map[string][]string, 2)
	}
	if m.memberOf != nil {
		f.Headers[clientwire.HeaderJoin] = []string{cmp.Or(m.memberOf.number, placeholder)}
	}
	if m.heldBy != nil {
		f.Headers[clientwire.HeaderAfter] = []string{cmp.Or(m.heldBy.number, placeholder)}
		m.heldBy.signal.setHeaders(f.Headers)
	}
}

// pendingFollowUp is a follow-up that is not encoded yet, because dropping a join can remove or renumber it.
type pendingFollowUp struct {
	followUp frame.FollowUp
	joins    membership
	size     int
}

// followUpBuffer collects the follow-ups of one running handler.
type followUpBuffer struct {
	mu       sync.Mutex
	frame    []byte            // the follow-ups before the first join
	pending  []pendingFollowUp // all later ones
	size     int               // the sum of frame.FollowUp.Size
	state    *frame.FollowUp   // see Delivery.SetState
	isSealed bool
	// isAcknowledged means that the follow-ups were sent, so that further ones are late.
	isAcknowledged bool

	payloadLimit uint32 // see frame.Delivery
}

// add appends f, unless its payload is too large or the total size would exceed limit. It returns errLate if isAcknowledged.
func (b *followUpBuffer) add(f *frame.FollowUp, joins membership, execution string, limit int) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if err := b.checkOpenLocked(joins.memberOf, f.Route); err != nil {
		return err
	}
	if b.isAcknowledged {
		return errLate
	}
	if maxPayload := int(cmp.Or(b.payloadLimit, protocol.DefaultMaxPayload)); len(f.Body) > maxPayload {
		return protocol.Errorf(protocol.CodePayloadTooLarge,
			"cannot emit to %q: the payload of %d bytes exceeds the limit of %d; store it elsewhere and emit a reference", f.Route, len(f.Body), maxPayload)
	}
	joins.setHeaders(f)
	size := b.size + f.Size(execution)
	if size > limit {
		return protocol.Errorf(protocol.CodePayloadTooLarge,
			"cannot emit to %q: follow-ups of %d bytes exceed the limit of %d per delivery; emit a part, and a continuation message for the rest", f.Route, size, limit)
	}
	if joins.heldBy == nil && len(b.pending) == 0 {
		b.frame = frame.AppendFollowUp(b.frame, f)
	} else {
		f.Body = bytes.Clone(f.Body)
		b.pending = append(b.pending, pendingFollowUp{followUp: *f, joins: joins, size: size - b.size})
	}
	b.size = size
	return nil
}

// checkOpenLocked returns an error if nothing can be emitted into j, which may be nil.
func (b *followUpBuffer) checkOpenLocked(j *Join, route string) error {
	if b.isSealed && !b.isAcknowledged {
		return protocol.Errorf(protocol.CodeInvalidArgs, "cannot emit to %q: the handler has returned, and its attempt has not succeeded", route)
	}
	if j.isWithin(joinDropped) {
		return protocol.Errorf(protocol.CodeInvalidArgs, "cannot emit to %q: its join was dropped, because the function passed to After has failed", route)
	}
	return nil
}

func (b *followUpBuffer) markFilled(j *Join, route string) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	j.state = joinFilled
	return b.checkOpenLocked(j, route)
}

// checkFilled returns an error if a join may still lack members, so that its handler does not succeed without it.
func (b *followUpBuffer) checkFilled() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, p := range b.pending {
		if j := p.joins.heldBy; j != nil && j.state == joinFilling {
			return protocol.Errorf(protocol.CodeInvalidArgs, "the handler returned while After for %q was running: wait for its goroutines before returning", p.followUp.Route)
		}
	}
	return nil
}

// dropUnfilled removes the message and the members of j, unless markFilled was called for it.
func (b *followUpBuffer) dropUnfilled(j *Join) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if j.state == joinFilling {
		j.state = joinDropped
		b.removeLocked(joinDropped)
	}
}

// removeLocked removes the follow-ups within joins that have the given state.
func (b *followUpBuffer) removeLocked(state joinState) {
	b.pending = slices.DeleteFunc(b.pending, func(p pendingFollowUp) bool {
		isRemoved := p.joins.isWithin(state)
		if isRemoved {
			b.size -= p.size
		}
		return isRemoved
	})
}

// encodeLocked returns the frame of all follow-ups.
func (b *followUpBuffer) encodeLocked() []byte {
	b.removeLocked(joinFilling) // such a join would run without some of its members
	encoded, joins := b.frame, 0
	for _, p := range b.pending {
		if p.joins.heldBy != nil {
			joins++
			p.joins.heldBy.number = strconv.Itoa(joins)
		}
		p.joins.setHeaders(&p.followUp)
		encoded = frame.AppendFollowUp(encoded, &p.followUp)
	}
	if b.state != nil {
		encoded = frame.AppendFollowUp(encoded, b.state)
	}
	return encoded
}

// seal ends the buffering. It returns the frame of the follow-ups if the outcome is an acknowledgment and the delivery
// was not revoked, and nil otherwise.
func (b *followUpBuffer) seal(outcome protocol.Outcome, isRevoked bool) (followUps []byte) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.isAcknowledged = outcome == protocol.Acknowledged && !isRevoked; b.isAcknowledged {
		followUps = b.encodeLocked()
	}
	b.frame, b.pending, b.isSealed = nil, nil, true
	return followUps
}

// deliveryContext is a context that identifies a running delivery. Unlike context.WithValue, it can be a field of
// the Delivery, which saves an allocation per message.
type deliveryContext struct {
	context.Context

	delivery *Delivery
}

type deliveryKey struct{}

func (c *deliveryContext) Value(key any) any {
	if key == (deliveryKey{}) {
		return c.delivery
	}
	return c.Context.Value(key)
}

// setParent marks msg if a handler publishes it to its own execution, so that a closed execution accepts it.
func setParent(ctx context.Context, to Destination, msg *nats.Msg) {
	if d, ok := ctx.Value(deliveryKey{}).(*Delivery); ok && d.Route != "" && to.routeIn(d.Execution) != "" {
		setHeader(msg, clientwire.HeaderParent, lastToken(d.record.key))
	}
}
