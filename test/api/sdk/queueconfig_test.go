package sdk_test

import (
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

func TestObserve_RegistersQueueOptions(t *testing.T) {
	s := startFakeMesh(t)
	c := s.connect()
	declare := func(n int, opts ...client.WorkOption) clientwire.SubscriptionSpec {
		t.Helper()
		if _, err := c.Observe(t.Context(), "news", done, opts...); err != nil {
			t.Fatal(err)
		}
		return s.awaitSubscription(n)
	}
	if spec := declare(1, client.Filter(` {} `)); spec.Filters != nil || spec.QueueConfig != nil {
		t.Errorf("got filters %s and queue config %s, want none", spec.Filters, spec.QueueConfig)
	}
	spec := declare(2, client.Filter(`{"input.n": {"$gt": 5}}`), client.Serial(true))
	if string(spec.Filters) != `{"input.n":{"$gt":5}}` || spec.Type != protocol.TypeFIFO || !spec.Serial.Value {
		t.Errorf("declared: %+v", spec)
	}
	spec = declare(3, client.GroupField("account"), client.BackoffType(protocol.BackoffLinear), client.Delay(1500*time.Millisecond), client.Timeout(2*time.Second))
	if want := "type fifo, group_field account, delay_ms 1500, timeout_ms 2000, backoff_type linear"; spec.Describe() != want {
		t.Errorf("declared: %s, %+v", spec.QueueConfig, spec)
	}
}

func TestObserve_RejectsInvalidQueueOptions(t *testing.T) {
	s := startFakeMesh(t)
	c := s.connect()
	for what, opt := range map[string]client.WorkOption{
		"backoff": client.BackoffType("wild"), "delay": client.Delay(-1), "timeout": client.Timeout(0), "field": client.GroupField(""),
	} {
		if _, err := c.Observe(t.Context(), "t", done, opt); protocol.CodeOf(err) != protocol.CodeInvalidArgs {
			t.Errorf("%s: %v", what, err)
		}
	}
	if _, err := c.Observe(t.Context(), "t", done, client.Filter(`{"n":1}`)); protocol.CodeOf(err) != protocol.CodeInvalidFilter {
		t.Errorf("filter: %v", err)
	}
	_, work := c.Work(t.Context(), "e", "r", done, client.Filter(`{"input":{"$eq":1}}`))
	_, listen := c.Listen(t.Context(), "t", done, client.Serial(true))
	for what, err := range map[string]error{"work": work, "listen": listen} {
		if protocol.CodeOf(err) != protocol.CodeInvalidArgs {
			t.Errorf("%s: %v", what, err)
		}
	}
}
