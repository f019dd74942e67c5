package queue

import (
	"testing"

	"github.com/waybill-mq/waybill/services/router/broker"
)

func TestTransition_RejectsDeliveryOfSettledEntry(t *testing.T) {
	EnforceTransitions()
	e := new(broker.Entry)
	MarkSettled(e)
	defer func() {
		if recover() == nil {
			t.Errorf("got state %d, want a panic", StateOf(e))
		}
	}()
	MarkInFlight(e, nil)
}
