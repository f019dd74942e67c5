package delivery

import (
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
)

// Token returns the content of d's token, which is zero if d has no consumer.
func (d *Delivery) Token() Token { return d.token }

// Origin returns the content of a delivery's token, and its message unless that has left the shard. It returns
// EXECUTION_CLOSED if the token is invalid.
func (au *Auditor) Origin(deliveryToken string) (Token, *broker.Entry, error) {
	t, ok := au.Tracker.signer.Verify(deliveryToken)
	if !ok || t.IsFrame() {
		return t, nil, protocol.Errorf(protocol.CodeExecutionClosed, "the late follow-up names no delivery of its execution, and was not stored: send the token of its handler's delivery")
	}
	if e := au.Stores.Entry(t.Key); e != nil && messageHash(e) == t.Message {
		return t, e, nil
	}
	return t, nil, nil
}
