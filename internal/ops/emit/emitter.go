package emit

import (
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// target is a *client.Delivery or a *client.Join.
type target interface {
	Emit(route string, data []byte, opts ...client.PublishOption) error
	EmitOn(signal client.Signal, route string, data []byte, opts ...client.PublishOption) error
	After(route string, data []byte, members func(*client.Join) error, opts ...client.PublishOption) error
}

// Emitter adds messages to the follow-ups of one delivery. A message with the header Waybill-After creates the join that
// the value names, and is held by it. Later messages become its members with the same value in Waybill-Join. A
// message with the header Waybill-Signal is held until that signal instead, and has no members.
type Emitter struct {
	delivery *client.Delivery
	joins    map[string]target
}

// NewEmitter returns an Emitter for d. It is not safe for concurrent use.
func NewEmitter(d *client.Delivery) *Emitter {
	return &Emitter{delivery: d, joins: map[string]target{}}
}

// Emit adds m. It returns the errors of client.Delivery.After, and INVALID_ARGS if m is invalid. After an error, the
// delivery must not be acknowledged, because a join may lack a member.
func (e *Emitter) Emit(m *Message) error {
	data, err := m.payload()
	if err != nil {
		return err
	}
	opts, err := m.options()
	if err != nil {
		return err
	}
	var to target = e.delivery
	if name, isMember := m.header(clientwire.HeaderJoin); isMember {
		if to = e.joins[name]; to == nil {
			return protocol.Errorf(protocol.CodeInvalidArgs, "unknown join %.64q: first emit the message that has this value in %s", name, clientwire.HeaderAfter)
		}
	}
	signal, err := m.signal()
	if err != nil {
		return err
	}
	if signal != nil {
		return to.EmitOn(*signal, m.Route, data, opts...)
	}
	name, isHeld := m.header(clientwire.HeaderAfter)
	if !isHeld {
		return to.Emit(m.Route, data, opts...)
	}
	if e.joins[name] != nil {
		return protocol.Errorf(protocol.CodeInvalidArgs, "join %.64q already holds a message: use another value in %s", name, clientwire.HeaderAfter)
	}
	return to.After(m.Route, data, func(j *client.Join) error {
		e.joins[name] = j
		return nil
	}, opts...)
}
