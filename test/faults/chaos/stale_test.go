//go:build integration

package chaos_test

import (
	"encoding/json"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nuid"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/test/harness"
)

// A router that was paused until its shards failed over must not deliver from its stale state, even
// to a worker that ignores epochs.
func TestResumedRouter_SendsNoStaleDeliveries(t *testing.T) {
	m := harness.StartSeparate(t, map[string]int{"router": 2})
	c := m.Connect()
	w := newPlainWorker(t, m.URL)
	const each = 3
	for shard := range shards {
		for range each {
			publishUntilStored(t, c, client.Queue(harness.ExecutionInShard("stale", shard), "r"), nil)
		}
	}
	var held []*nats.Msg
	for range shards {
		held = append(held, harness.Receive(t, "a delivery from each shard", w.deliveries))
	}
	paused := m.Instance("router-1")
	paused.Pause()
	for _, d := range held { // on resume, the paused router reads these outcomes and has capacity for more deliveries
		w.acknowledge(d)
	}
	for shard := range shards {
		publishUntilStored(t, c, client.Queue(probeIn(shard), "r"), nil)
	}
	for len(w.handled) < shards*each {
		w.acknowledge(harness.Receive(t, "a delivery from the other router", w.deliveries))
	}
	paused.Resume()
	m.AwaitReady()
	if err := w.nc.Flush(); err != nil {
		t.Fatal(err)
	}
	for len(w.deliveries) > 0 {
		w.acknowledge(<-w.deliveries)
	}
	if w.staleDeliveries > 0 {
		t.Errorf("got %d deliveries from a former shard owner, want 0", w.staleDeliveries)
	}
}

// plainWorker is a minimal protocol implementation. It consumes one queue per shard, one message at
// a time.
type plainWorker struct {
	t          *testing.T
	nc         *nats.Conn
	id         string
	deliveries chan *nats.Msg

	newest          map[string]string // highest epoch by shard
	handled         map[string]bool   // message ids
	staleDeliveries int               // deliveries with an older epoch than the newest seen
}

func newPlainWorker(t *testing.T, url string) *plainWorker {
	t.Helper()
	nc, err := nats.Connect(url, nats.Timeout(harness.Timeout))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(nc.Close)
	w := &plainWorker{
		t: t, nc: nc, id: nuid.Next(), deliveries: make(chan *nats.Msg, 1000),
		newest: map[string]string{}, handled: map[string]bool{},
	}
	w.respondTo(clientwire.VerbProbe, nil)
	w.respondTo(clientwire.VerbInFlight, []byte("{}"))
	request := clientwire.RegisterRequest{WorkerID: w.id, Name: "plain", Revision: 1}
	one := 1
	for shard := range shards {
		request.Subscriptions = append(request.Subscriptions, clientwire.SubscriptionSpec{
			Ref: strconv.Itoa(shard), Execution: harness.ExecutionInShard("stale", shard), Route: "r", Concurrency: &one,
		})
	}
	r, err := mesh.Request[clientwire.RegisterReply](t.Context(), nc, clientwire.SubjectRegister, request)
	if err != nil {
		t.Fatal(err)
	}
	for _, sub := range r.Subscriptions {
		if _, err := nc.ChanSubscribe(sub.Deliver, w.deliveries); err != nil {
			t.Fatal(err)
		}
	}
	w.keepAlive(time.Duration(r.KeepaliveMs) * time.Millisecond)
	return w
}

func (w *plainWorker) respondTo(verb string, with []byte) {
	w.t.Helper()
	_, err := w.nc.Subscribe(clientwire.WorkerSubject(w.id, verb), func(m *nats.Msg) {
		if err := m.Respond(with); err != nil {
			w.t.Error(err)
		}
	})
	if err != nil {
		w.t.Fatal(err)
	}
}

func (w *plainWorker) keepAlive(every time.Duration) {
	w.t.Helper()
	body, err := json.Marshal(clientwire.Keepalive{Revision: 1})
	if err != nil {
		w.t.Fatal(err)
	}
	stop := make(chan struct{})
	var beating sync.WaitGroup
	beating.Go(func() {
		tick := time.NewTicker(every)
		defer tick.Stop()
		for {
			if err := w.nc.Publish(clientwire.SubjectKeepalive+w.id, body); err != nil {
				w.t.Error(err)
			}
			select {
			case <-tick.C:
			case <-stop:
				return
			}
		}
	})
	w.t.Cleanup(func() { close(stop); beating.Wait() })
}

// acknowledge acknowledges a delivery and records its epoch.
func (w *plainWorker) acknowledge(d *nats.Msg) {
	w.t.Helper()
	shard, _, _ := clientwire.SplitOutcome(d.Reply)
	epoch := d.Header.Get(protocol.HeaderEpoch)
	switch newest := w.newest[shard]; {
	case len(epoch) > len(newest), len(epoch) == len(newest) && epoch > newest:
		w.newest[shard] = epoch
	case epoch != newest:
		w.staleDeliveries++
	}
	w.handled[d.Header.Get(protocol.HeaderMessageID)] = true
	if err := d.Respond(nil); err != nil {
		w.t.Fatal(err)
	}
}
