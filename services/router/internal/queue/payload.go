package queue

import (
	"fmt"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/filter"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
)

// errUnreadable is the cause of a dead letter whose payload no filter can read.
const errUnreadable = "the payload is not valid UTF-8 JSON, which the subscriber's filter needs: correct it with `waybill dlq edit`, or discard it"

// CheckPayload returns INVALID_ARGS if the options of a route need a field that m's payload cannot provide, and that no header
// replaces. The queue need not exist yet.
func (tb *Table) CheckPayload(name string, m *broker.Message) error {
	var o *protocol.QueueOptions
	switch q := tb.Lookup(name); {
	case q == nil:
		o = new(tb.WithRouteOptions(name, new(wire.StoredOptions)).QueueOptions)
	case len(tb.Routes.created) > 0:
		o = new(tb.WithRouteOptions(name, q.OwnOptions()).QueueOptions)
	default:
		o = &q.Policy.QueueOptions
	}
	if o.GroupField != "" && m.Group == "" {
		if cause := groupFault(o, &tb.document, m.Body); cause != "" {
			return protocol.Errorf(protocol.CodeInvalidArgs, "cannot publish to %s, and nothing was stored: %s; correct the payload, or set %s", name, cause, protocol.HeaderGroup)
		}
	}
	needsPriority := o.PriorityField != "" && o.MaxPriority > 0 && o.Type != protocol.TypeFIFO && m.Priority == 0
	if needsPriority && len(m.Body) > 0 && !tb.document.Input(m.Body).IsJSON() {
		return protocol.Errorf(protocol.CodeInvalidArgs, "cannot publish to %s, and nothing was stored: the payload is not valid UTF-8 JSON, which the priority_field %q needs; correct the payload, or set %s",
			name, o.PriorityField, protocol.HeaderPriority)
	}
	return nil
}

// groupFault returns why the payload of a message without a group does not satisfy o.GroupField, or "" if it does. Only a FIFO
// queue requires the field, but every queue must be able to look for it.
func groupFault(o *protocol.QueueOptions, d *filter.Document, payload []byte) string {
	if !d.Input(payload).IsJSON() && len(payload) > 0 {
		return fmt.Sprintf("the payload is not valid UTF-8 JSON, which the group_field %q needs", o.GroupField)
	}
	if group := d.Member(o.GroupField); o.Type == protocol.TypeFIFO && (group == "" || len(group) > protocol.MaxGroup) {
		return fmt.Sprintf("the payload has no number or string of 1 to %d bytes in the group_field %q", protocol.MaxGroup, o.GroupField)
	}
	return ""
}
