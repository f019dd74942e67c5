package ingress

import (
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

func TestCall_RefusesPublishOptions(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	for _, name := range []string{protocol.HeaderDelayMs, protocol.HeaderTTL, protocol.HeaderUniqueKey} {
		for _, m := range []*nats.Msg{
			call(clientwire.FunctionPublish, `{"topic": "orders", "data": 1}`),
			call(protocol.FunctionEnqueue, `{"queue": "jobs", "function_id": "send", "data": {"user": "u"}}`),
		} {
			m.Header = nats.Header{name: {"1000"}}
			f.receive(m)
			f.expectRefusal("reply", protocol.CodeUnsupported)
		}
	}
	if len(f.submitted) != 0 {
		t.Errorf("got %d submitted messages, want 0", len(f.submitted))
	}
}
