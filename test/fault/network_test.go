package fault_test

import (
	"strconv"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

// proxyFixture is a mesh with one worker behind a fault-injecting proxy and an optional second
// worker that connects directly.
type proxyFixture struct {
	m             *harness.Mesh
	proxy         *harness.Proxy
	publisher     *client.Client
	first, second *manualHandler // first is behind the proxy; second runs after startSecondWorker
	t             *testing.T
}

func startProxyFixture(t *testing.T) *proxyFixture {
	t.Helper()
	m := harness.Start(t)
	b := &proxyFixture{
		m: m, t: t, proxy: harness.NewProxy(t, m.URL), publisher: m.Connect(),
		first: newManualHandler(), second: newManualHandler(),
	}
	work(t, harness.Connect(t, b.proxy.URL()), "e", "r", b.first.run, client.Concurrency(1))
	return b
}

func (b *proxyFixture) startSecondWorker() {
	b.t.Helper()
	work(b.t, b.publisher, "e", "r", b.second.run, client.Concurrency(1))
}

// awaitSettled waits for the queue to settle, checks that no attempt failed and returns the
// counters.
func (b *proxyFixture) awaitSettled() map[string]uint64 {
	b.t.Helper()
	q := b.m.AwaitIdle("e", harness.Timeout)["/queue/e/r"]
	if q.Dead != 0 || q.Counters[protocol.CountFailed] != 0 {
		b.t.Errorf("something failed: %+v", q)
	}
	return q.Counters
}

func TestConnectionCut_HandlerOutcomeStillCounts(t *testing.T) {
	t.Parallel()
	b := startProxyFixture(t)
	id := publish(t, b.publisher, "e", "r", []byte("x"))
	wantDelivery(t, b.first.next(t), id, 1, 0)
	for range 3 {
		b.proxy.Cut()
	}
	b.first.results <- nil
	if n := b.awaitSettled(); n[protocol.CountAcknowledged] != 1 || n[protocol.CountDelivered] != 1 {
		t.Errorf("unexpected counters %v", n)
	}
	b.first.wantNone(t)
}

// Another worker receives the message with the same attempt number. The first worker's late outcome
// is ignored and counted as superseded.
func TestPartitionedWorker_MessageIsRedelivered(t *testing.T) {
	t.Parallel()
	b := startProxyFixture(t)
	id := publish(t, b.publisher, "e", "r", []byte("x"))
	wantDelivery(t, b.first.next(t), id, 1, 0)
	b.proxy.Partition()
	b.startSecondWorker()
	wantDelivery(t, b.second.next(t), id, 1, 0)
	b.first.results <- nil
	b.proxy.Heal()
	b.second.results <- nil
	n := b.awaitSettled()
	if n[protocol.CountAcknowledged] != 1 || n[protocol.CountWorkerLost] != 1 {
		t.Errorf("unexpected counters %v", n)
	}
	// The worker may send its outcome more than once, because it cannot know whether the first one
	// arrived.
	harness.Await(t, "one of the two outcomes to be counted as superseded", func() bool {
		return b.m.Metric("waybill_superseded_total") >= 1
	})
	if lost := b.m.Metric("waybill_lost_total"); lost != 0 {
		t.Errorf("got %v lost outcomes, want 0", lost)
	}
}

// A connection that stalls without closing is detected by the keepalive timeout.
func TestStalledConnection_WorkerExpires(t *testing.T) {
	t.Parallel()
	const noticed = protocol.KeepaliveTimeout + 30*time.Second // allows for a slow machine
	b := startProxyFixture(t)
	id := publish(t, b.publisher, "e", "r", []byte("x"))
	wantDelivery(t, b.first.next(t), id, 1, 0)
	b.proxy.Stall(harness.ToMesh)
	b.proxy.Stall(harness.FromMesh)
	b.startSecondWorker()
	silent := time.Now()
	wantDelivery(t, b.second.next(t), id, 1, 0)
	if took := time.Since(silent); took > noticed {
		t.Errorf("noticed after %v", took)
	}
	b.second.results <- nil
	b.first.results <- nil // buffered until the connection recovers
	b.proxy.Heal()
	if n := b.awaitSettled(); n[protocol.CountAcknowledged] != 1 || n[protocol.CountWorkerLost] != 1 {
		t.Errorf("unexpected counters %v", n)
	}
}

// The handler must not run a second time.
func TestLostOutcome_IsResent(t *testing.T) {
	t.Parallel()
	b := startProxyFixture(t)
	publish(t, b.publisher, "e", "r", []byte("x"))
	b.first.next(t)
	b.proxy.Blackhole(harness.ToMesh)
	b.first.results <- nil
	last := publish(t, b.publisher, "e", "r", []byte("y")) // delivered only after the mesh has the first outcome
	b.proxy.Cut()
	wantDelivery(t, b.first.next(t), last, 1, 0)
	b.first.results <- nil
	if n := b.awaitSettled(); n[protocol.CountAcknowledged] != 2 {
		t.Errorf("unexpected counters %v", n)
	}
	b.first.wantNone(t)
}

// The redelivery must not consume an attempt.
func TestLostDelivery_IsRedelivered(t *testing.T) {
	t.Parallel()
	b := startProxyFixture(t)
	b.proxy.Blackhole(harness.FromMesh)
	id := publish(t, b.publisher, "e", "r", []byte("x"))
	harness.Await(t, "the message to be in flight", func() bool { return b.m.Queue("e", "r").InFlight == 1 })
	b.proxy.Cut()
	wantDelivery(t, b.first.next(t), id, 1, 0)
	b.first.results <- nil
	b.awaitSettled()
	b.first.wantNone(t)
}

// The connection drops before the confirmations arrive. Republishing with the same dedup ids must
// store nothing new.
func TestPublish_RetryAfterCutIsDeduplicated(t *testing.T) {
	t.Parallel()
	const messages = 100
	b := startProxyFixture(t)
	c := harness.Connect(t, b.proxy.URL())
	publish(t, c, "warmup", "r", nil) // fetches the shard count while replies still arrive
	b.proxy.Blackhole(harness.FromMesh)
	unknown := make([]client.Message, messages)
	for i := range unknown {
		unknown[i] = client.Message{To: client.Queue("twice", "r"), Data: []byte(strconv.Itoa(i)), DedupID: strconv.Itoa(i)}
	}
	results := make(chan []client.Result, 1)
	go func() {
		r, _ := c.PublishMany(t.Context(), unknown)
		results <- r
	}()
	harness.Await(t, "all messages to be stored", func() bool { return b.m.Queue("twice", "r").Ready == messages })
	b.proxy.Cut()
	for i, r := range harness.Receive(t, "the publishes to finish", results) {
		if code := protocol.CodeOf(r.Err); code != protocol.CodeUnavailable && code != protocol.CodeTimeout {
			t.Errorf("publish %d: %v", i, r.Err)
		}
	}
	again, err := c.PublishMany(t.Context(), unknown)
	if err != nil {
		t.Fatal(err)
	}
	for i, r := range again {
		if !r.Receipt.Duplicate {
			t.Errorf("publish %d is stored twice", i)
		}
	}
	if q := b.m.Queue("twice", "r"); q.Ready != messages {
		t.Errorf("stored: %+v", q)
	}
	harness.Await(t, "the duplicates to be counted", func() bool {
		return b.m.Queue("twice", "r").Counters[protocol.CountDeduplicated] == messages
	})
}
