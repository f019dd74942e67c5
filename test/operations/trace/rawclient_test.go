package trace_test

import (
	"encoding/json"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nuid"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/test/harness"
)

// rawClient publishes to and consumes the route "step" of an execution, using only a NATS client.
type rawClient struct {
	nc         *nats.Conn
	execution  string
	backoff    time.Duration
	worker     string
	revision   uint64
	deliver    string
	deliveries chan *nats.Msg
}

func startRawClient(t *testing.T, m *harness.Mesh, execution string) *rawClient {
	t.Helper()
	nc, err := nats.Connect(m.URL, nats.Timeout(harness.Timeout), nats.MaxReconnects(-1), nats.ReconnectWait(50*time.Millisecond))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(nc.Close)
	p := &rawClient{nc: nc, execution: execution, backoff: 10 * time.Millisecond, worker: nuid.Next(), deliveries: make(chan *nats.Msg, 16)}
	none := func(msg *nats.Msg) { _ = msg.Respond([]byte("{}")) }
	for _, verb := range []string{"probe", "inflight"} {
		if _, err := nc.Subscribe("wb.v1.worker."+p.worker+"."+verb, none); err != nil {
			t.Fatal(err)
		}
	}
	p.register(t)
	alive, stop := time.NewTicker(clientwire.KeepaliveInterval), make(chan struct{})
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		for {
			select {
			case <-alive.C:
				_ = nc.Publish("wb.v1.keepalive."+p.worker, []byte(`{"revision": 1}`))
			case <-stop:
				return
			}
		}
	}()
	t.Cleanup(func() { close(stop); <-ended; alive.Stop() })
	return p
}

// register registers the worker and subscribes to its delivery subject. It must be called again
// after a mesh restart.
func (p *rawClient) register(t *testing.T) {
	t.Helper()
	p.revision++
	request := map[string]any{
		"worker_id": p.worker, "name": "plain", "revision": p.revision,
		"subscriptions": []map[string]any{{
			"ref": "a", "execution": p.execution, "route": "step", "max_retries": 3, "backoff_ms": p.backoff.Milliseconds(),
		}},
	}
	body, err := json.Marshal(request)
	if err != nil {
		t.Fatal(err)
	}
	var resp struct {
		Subscriptions []struct {
			Deliver string `json:"deliver"`
		} `json:"subscriptions"`
	}
	harness.Await(t, "the worker to be registered", func() bool {
		reply, err := p.nc.Request("wb.v1.registry.register", body, harness.Timeout)
		return err == nil && json.Unmarshal(reply.Data, &resp) == nil && len(resp.Subscriptions) == 1
	})
	subject := resp.Subscriptions[0].Deliver
	if subject == p.deliver {
		return
	}
	p.deliver = subject
	if _, err := p.nc.ChanSubscribe(subject, p.deliveries); err != nil {
		t.Fatal(err)
	}
	if err := p.nc.Flush(); err != nil {
		t.Fatal(err)
	}
}

func (p *rawClient) publish(t *testing.T, headers nats.Header) {
	t.Helper()
	msg := &nats.Msg{Subject: clientwire.PublishQueueSubject(p.execution, "step"), Header: headers, Data: []byte("hello")}
	resp, err := p.nc.RequestMsg(msg, harness.Timeout)
	if err != nil {
		t.Fatal(err)
	}
	var ack protocol.PublishAck
	if err := json.Unmarshal(resp.Data, &ack); err != nil || ack.MessageID == "" {
		t.Fatalf("unexpected publish reply %s", resp.Data)
	}
}

func (p *rawClient) delivery(t *testing.T) *nats.Msg {
	t.Helper()
	return harness.Receive(t, "a delivery", p.deliveries)
}

func (p *rawClient) settle(t *testing.T, d *nats.Msg, what protocol.Outcome) {
	t.Helper()
	if err := d.RespondMsg(&nats.Msg{Header: nats.Header{protocol.HeaderOutcome: {string(what)}}}); err != nil {
		t.Fatal(err)
	}
}
