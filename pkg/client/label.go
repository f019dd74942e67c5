package client

import (
	"encoding/json"
	"maps"
	"slices"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/frame"
)

// Labels adds to Message.Labels.
func Labels(labels map[string]string) PublishOption {
	return publishOption(func(m *Message) {
		all := make(map[string]string, len(m.Labels)+len(labels))
		maps.Copy(all, m.Labels)
		maps.Copy(all, labels)
		m.Labels = all
	})
}

func (m *Message) setLabelHeader(msg *nats.Msg) error {
	if len(m.Labels) == 0 {
		return nil
	}
	labels := protocol.Labels(m.Labels)
	setHeader(msg, protocol.HeaderLabels, labels.String())
	return labels.Check()
}

// Labels returns the labels of the message or of its execution. It returns nil if there are none.
func (d *Delivery) Labels() map[string]string {
	labels, _ := protocol.ParseLabels(d.Header(protocol.HeaderLabels)) // the mesh has validated them
	return labels
}

// appendLabelFields appends the keys and values of labels for a log record.
func appendLabelFields(fields []any, labels map[string]string) []any {
	for _, name := range slices.Sorted(maps.Keys(labels)) {
		fields = append(fields, "label."+name, labels[name])
	}
	return fields
}

// SetState makes the JSON encoding of v the ExecutionStatus.StateValue of the delivery's execution, if and only if the
// delivery is acknowledged. It replaces the previous value, so of concurrent handlers the last to finish decides.
//
// SetState does not block. It returns PAYLOAD_TOO_LARGE beyond protocol.MaxStateBytes, UNSUPPORTED for the delivery of a
// job or a topic, and INVALID_ARGS after the handler has returned.
func (d *Delivery) SetState(v any) error {
	value, err := json.Marshal(v)
	switch {
	case d.Route == "":
		return protocol.Errorf(protocol.CodeUnsupported, "cannot set a state: only the handler of an execution's route can; use SetProgress in a job")
	case err != nil:
		return protocol.Errorf(protocol.CodeInvalidArgs, "invalid state: %v", err)
	case len(value) > protocol.MaxStateBytes:
		return protocol.Errorf(protocol.CodePayloadTooLarge, "the state of %d bytes exceeds the limit of %d: set a summary or a reference", len(value), protocol.MaxStateBytes)
	}
	b := &d.emitted
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.isSealed {
		return protocol.Errorf(protocol.CodeInvalidArgs, "cannot set the state: the handler has returned")
	}
	b.state = &frame.FollowUp{Route: d.Route, Headers: map[string][]string{clientwire.HeaderState: {"true"}}, Body: value}
	return nil
}

// State returns the JSON encoding of the running handler's latest value of SetState, or nil. It is meant for unit tests.
func (d *Delivery) State() json.RawMessage {
	d.emitted.mu.Lock()
	defer d.emitted.mu.Unlock()
	if d.emitted.state == nil {
		return nil
	}
	return d.emitted.state.Body
}
