package app

import (
	"context"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Labels is an option of a start or an enqueue. The labels reach each message, log record, span and dead letter of the
// execution or job, and select it in listings. See [protocol.Labels] for the limits.
type Labels map[string]string

// Apply implements client.PublishOption.
func (l Labels) Apply(m *client.Message) { client.Labels(l).Apply(m) }

func (l Labels) apply(s *settings) {
	m := client.Message{Labels: s.Labels}
	l.Apply(&m)
	s.Labels = m.Labels
}

// SetState sets the state value of the execution whose stage is running with ctx, if and only if that handler succeeds.
// See [client.Delivery.SetState].
func SetState(ctx context.Context, value any) error {
	d := Delivery(ctx)
	if d == nil {
		return protocol.Errorf(protocol.CodeUnsupported, "cannot set a state outside a stage's handler: pass the handler's context")
	}
	return d.SetState(value)
}
