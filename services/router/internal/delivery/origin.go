package delivery

import (
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
)

// Origin returns the key of the message whose delivery has the given token, and its entry unless that has left the shard.
// It returns EXECUTION_CLOSED if the token is invalid, or if the attempt is known to have failed.
func (au *Auditor) Origin(deliveryToken string) (key ledger.Key, e *broker.Entry, _ error) {
	t, ok := au.Tracker.signer.Verify(deliveryToken)
	if !ok || t.IsFrame() {
		return 0, nil, protocol.Errorf(protocol.CodeExecutionClosed, "the late follow-up names no delivery of its execution, and was not stored: send the token of its handler's delivery")
	}
	switch e = au.Stores.Entry(t.Key); {
	case e == nil || messageHash(e) != t.Message:
		return t.Key, nil, nil
	case e.Decided || e.Generation != t.Generation || e.Attempt != t.Attempt:
		return 0, nil, protocol.Errorf(protocol.CodeExecutionClosed, "the attempt that has emitted the late follow-up has failed, so the follow-up was not stored")
	default:
		return t.Key, e, nil
	}
}
