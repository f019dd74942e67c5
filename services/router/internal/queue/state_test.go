package queue

import (
	"testing"

	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/invariant"
)

func TestTransition_RejectsDeliveryOfSettledEntry(t *testing.T) {
	invariant.Enable()
	e := new(broker.Entry)
	MarkSettled(e)
	defer func() {
		if recover() == nil {
			t.Errorf("got state %d, want a panic", StateOf(e))
		}
	}()
	MarkInFlight(e, nil)
}
