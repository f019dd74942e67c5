//go:build integration

package artemis_test

import (
	"context"
	"fmt"
	"maps"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-stomp/stomp/v3"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// The subtests run sequentially on one server.
func TestArtemis_Scenarios(t *testing.T) { //nolint:tparallel // the subtests count broker-wide events
	t.Parallel()
	for _, part := range []struct {
		name string
		test func(t *testing.T, server *live.Artemis)
	}{
		{"SharedMesh", testSharedMesh}, {"Frames", testFrames}, {"ConnectionCut", testConnectionCut}, {"ShardMovesToNewRouter", testShardMovesToNewRouter},
		{"NetworkFaults", testNetworkFaults}, {"Migration", testMigration},
		{"StalledRetryCopy", stalledRetryCopy}, {"StalledDeadLetter", stalledDeadLetter}, {"TopicAddressDeleted", topicAddressDeleted},
	} {
		t.Run(part.name, func(t *testing.T) { part.test(t, shared(t)) })
	}
}

// testSharedMesh runs parallel subtests on one mesh.
func testSharedMesh(t *testing.T, server *live.Artemis) {
	all := newFixture(t, server, server.URL())
	t.Cleanup(func() { // runs after all subtests
		if n := server.Depth(t, "DLQ"); n != 0 {
			t.Errorf("got %d messages in the broker's own DLQ, want 0", n)
		}
		all.checkNoErrorFrames()
	})
	for name, test := range map[string]func(*fixture){
		"Durability": (*fixture).durability,

		"MessageLifecycle": (*fixture).messageLifecycle, "ExternalConsumer": (*fixture).externalConsumer, "ExternalMessages": (*fixture).externalMessages, "ExternalHeaders": (*fixture).externalHeaders, "Topic": (*fixture).topic,
		"MissingDeadLetters": (*fixture).missingDeadLetters, "ManyDeadLetters": (*fixture).manyDeadLetters, "FailuresDoNotBlock": (*fixture).failuresDoNotBlock,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			m := all.mesh.For(t)
			test(&fixture{T: t, mesh: m, server: server, client: m.Connect()})
		})
	}
}

// messageLifecycle checks a message's location and attempt header on the broker when it is ready,
// delayed and dead-lettered.
func (p *fixture) messageLifecycle() {
	const backoff = time.Hour
	r := p.publish(client.Queue("stages", "tasks"), "x", client.Header("x-tenant", "acme"))
	if r.Broker != "artemis" {
		p.Errorf("unexpected broker %q in the receipt", r.Broker)
	}
	q := p.server.Queues(p)["stages/tasks"]
	if q.Messages != 1 || q.RoutingType != "ANYCAST" || !q.Durable || q.AutoDelete {
		p.Errorf("unexpected queue state before the first worker: %+v", q)
	}
	if stored := p.server.Browse(p, "stages/tasks"); len(stored) != 1 || !stored[0].Durable || stored[0].Body != "x" || stored[0].Properties["x-tenant"] != "acme" {
		p.Errorf("unexpected stored messages %+v", stored)
	}
	p.publish(client.Queue("stages", "slow"), "x")
	slow, _ := p.work("stages", "slow", client.MaxRetries(2), client.Backoff(backoff))
	first := harness.Receive(p, "the first attempt", slow)
	failed := time.Now()
	first.End <- errFails
	harness.Await(p, "the delayed retry copy", func() bool { return p.mesh.Queue("stages", "slow").Delayed == 1 })
	waiting := p.server.Scheduled(p, "stages/slow")
	if len(waiting) != 1 || waiting[0]["x-delivery-attempt"] != "2" {
		p.Fatalf("got scheduled messages %+v, want one at attempt 2", waiting)
	}
	due, _ := waiting[0]["_AMQ_SCHED_DELIVERY"].(float64)
	if early := failed.Add(backoff).Sub(time.UnixMilli(int64(due))); early > time.Millisecond {
		p.Errorf("retry is scheduled %v early", early)
	}
	harness.Await(p, "the original to be gone", func() bool { return p.server.Depth(p, "stages/slow") == 1 })
	deliveries, _ := p.work("stages", "tasks", client.MaxRetries(2), client.Backoff(time.Millisecond))
	harness.Receive(p, "the first attempt", deliveries).End <- errFails
	second := harness.Receive(p, "the second attempt", deliveries)
	if second.Attempt != 2 {
		p.Errorf("got attempt %d, want 2", second.Attempt)
	}
	second.End <- errFails
	p.awaitSettled("stages", "tasks", 1)
	p.checkDeadLetter(r.MessageID)
}

// checkDeadLetter checks that the message is in the queue's DLQ with its failure headers.
func (p *fixture) checkDeadLetter(id string) {
	p.Helper()
	dead := p.server.Browse(p, "stages/tasks.dlq")
	if len(dead) != 1 || dead[0].Body != "x" || !dead[0].Durable {
		p.Fatalf("unexpected dead letters %+v", dead)
	}
	for name, want := range map[string]string{
		protocol.HeaderAttempt: "2", protocol.HeaderMessageID: id, "Waybill-Reason": "failed", "Waybill-Error": "no luck", "Waybill-Queue": "/queue/stages/tasks", "x-tenant": "acme",
	} {
		if fmt.Sprint(dead[0].Properties[name]) != want {
			p.Errorf("dead letter header %s = %v, want %s", name, dead[0].Properties[name], want)
		}
	}
	harness.Await(p, "the queue to be empty", func() bool { return p.server.Depth(p, "stages/tasks") == 0 })
	if result := p.mesh.Run("message", "history", id); !strings.Contains(result.Stdout, "in stages/tasks.dlq on artemis") {
		p.Errorf("history lacks the DLQ location: %+v", result)
	}
}

// externalConsumer checks that a plain STOMP client can read a queue by its full name, and that the
// copy that the mesh publishes to retry a message has each header once.
func (p *fixture) externalConsumer() {
	headers := map[string]string{"x-tenant": "acme", "x-mark": `a:b\c`, "x-empty": "", "content-type": "application/json"}
	var opts []client.PublishOption
	for name, value := range headers {
		opts = append(opts, client.Header(name, value))
	}
	p.publish(client.Queue("plain", "tasks"), "\x00\xff{}", opts...)
	deliveries, w := p.work("plain", "tasks", client.Backoff(time.Hour))
	harness.Receive(p, "the first attempt", deliveries).End <- errFails
	harness.Await(p, "the delayed retry copy", func() bool { return p.mesh.Queue("plain", "tasks").Delayed == 1 })
	if err := w.Stop(p.Context()); err != nil {
		p.Fatal(err)
	}
	p.server.DeliverScheduled(p, "plain/tasks")
	conn := p.externalConn()
	sub, err := conn.Subscribe("/queue/plain/tasks", stomp.AckClientIndividual, stomp.SubscribeOpt.Header("destination-type", "ANYCAST"))
	if err != nil {
		p.Fatal(err)
	}
	m := harness.Receive(p, "the second copy", sub.C)
	if m.Err != nil || string(m.Body) != "\x00\xff{}" {
		p.Fatalf("unexpected body %q or error %v", m.Body, m.Err)
	}
	headers["x-delivery-attempt"] = "2"
	for name, want := range headers {
		if got := m.Header.GetAll(name); len(got) != 1 || got[0] != want {
			p.Errorf("%s is %q, want %q once", name, got, want)
		}
	}
	seen := map[string]bool{}
	for i := range m.Header.Len() {
		name, value := m.Header.GetAt(i)
		if seen[name] && name != "destination-type" { // the broker repeats this header
			p.Errorf("duplicate header %s with value %q", name, value)
		}
		seen[name] = true
	}
	if err := conn.Ack(m); err != nil {
		p.Fatal(err)
	}
	harness.Await(p, "the queue to be empty", func() bool { return p.server.Depth(p, "plain/tasks") == 0 })
}

// externalMessages checks that external messages (sent to the broker by a program other than
// Waybill) get the normal number of attempts, regardless of forged headers.
func (p *fixture) externalMessages() {
	p.publish(client.Queue("foreign", "tasks"), "ours    ")
	var mu sync.Mutex
	runs := map[string][]int{}
	p.handle("foreign", "tasks", func(_ context.Context, d *client.Delivery) error {
		mu.Lock()
		defer mu.Unlock()
		name := string(d.Data[:min(len(d.Data), 8)])
		runs[name] = append(runs[name], d.Attempt)
		if d.Header("Waybill-Source") != "" || d.Header("JMSXDeliveryCount") != "" || d.Header("_AMQ_GROUP_ID") != "" {
			p.Errorf("%s has headers that only the broker or the mesh sets", name)
		}
		if strings.HasPrefix(name, "fail") {
			return errFails
		}
		return nil
	}, client.Backoff(20*time.Millisecond))
	conn := p.externalConn()
	const to = "/queue/foreign/tasks"
	p.put(conn, to, "plain   ")
	p.put(conn, to, "fail-bad", protocol.HeaderAttempt, "99", "JMSXDeliveryCount", "50", "Waybill-Generation", "7", "Waybill-Source", "me", "redelivered", "true")
	p.put(conn, to, "fail-not", protocol.HeaderAttempt, "soon", "two\nlines", "x\ny", "JMSXGroupID", "g", "priority", "9")
	p.put(conn, to, "\xff\xfe not \x00")
	p.put(conn, to, "big     "+strings.Repeat("x", 1<<20-8))
	p.put(conn, to, "later   ", "AMQ_SCHEDULED_TIME", strconv.FormatInt(time.Now().Add(300*time.Millisecond).UnixMilli(), 10))
	if err := conn.Send(to, "", []byte("text    "), stomp.SendOpt.NoContentLength, stomp.SendOpt.Receipt); err != nil { // a non-persistent text message
		p.Fatal(err)
	}
	harness.Await(p, "all messages to be settled", func() bool {
		q := p.mesh.Queue("foreign", "tasks")
		return q.Dead == 2 && q.Ready+q.InFlight+q.Delayed == 0 && q.Counters[wire.CountAcknowledged] == 6
	})
	mu.Lock()
	defer mu.Unlock()
	for _, name := range []string{"fail-bad", "fail-not"} {
		if fmt.Sprint(runs[name]) != "[1 2 3]" {
			p.Errorf("%s ran as attempts %v", name, runs[name])
		}
	}
	if len(runs) != 8 {
		p.Errorf("unexpected runs %v", runs)
	}
}

// externalHeaders checks that external text and bytes messages are delivered once, even if their
// headers collide with STOMP frame headers.
func (p *fixture) externalHeaders() {
	const to = "headers/tasks"
	p.publish(client.Queue("headers", "tasks"), "ours")
	deliveries, worker := p.work("headers", "tasks", client.Concurrency(100))
	ours := harness.Receive(p, "ours", deliveries)
	want := map[string]int{}
	put := func(kind int, body string, headers map[string]string) {
		p.server.Put(p, to, kind, []byte(body), headers)
		want[body]++
	}
	// Object, map and stream messages stay in the queue and must not block it.
	const undeliverable = 6
	for _, kind := range []int{live.ObjectMessage, live.MapMessage, live.StreamMessage} {
		p.server.Put(p, to, kind, []byte("none of its kind"), nil)
	}
	conn, all := p.externalConn(), map[string]string{}
	for _, name := range []string{"", "ack", "message-id", "subscription", "receipt-id", "redelivered", "message", "content-length", "destination"} {
		if name != "content-length" && name != "destination" { // a SEND frame already has these headers
			p.put(conn, "/queue/"+to, "a frame with "+name, name, "evil")
			want["a frame with "+name]++
		}
		put(live.BytesMessage, "bytes with "+name, map[string]string{name: "evil"})
		put(live.BytesMessage, "", map[string]string{name: "7"})
		if name != "content-length" { // with this header the broker no longer treats the message as text
			put(live.TextMessage, "a text with "+name, map[string]string{name: "evil"})
		}
		all[name] = "7"
	}
	for _, kind := range []int{live.ObjectMessage, live.MapMessage, live.StreamMessage} {
		p.server.Put(p, to, kind, nil, all)
	}
	put(live.BytesMessage, "", all)
	for _, text := range []string{"\x00\n", "\x00\n\n", "\x00\nRECEIPT\nreceipt-id:1\n\n\x00\n"} { // these begin like the end of a frame
		put(live.TextMessage, text, nil)
	}
	ours.End <- nil
	got, n := map[string]int{}, 0
	for ; n < total(want); n++ {
		d := harness.Receive(p, "an external message", deliveries)
		got[string(d.Data)]++
		d.End <- nil
	}
	if !maps.Equal(got, want) {
		p.Errorf("got deliveries %v\nwant %v", got, want)
	}
	harness.Await(p, "all others to be settled", func() bool {
		return p.server.Depth(p, to) == undeliverable && p.mesh.Queue("headers", "tasks").InFlight == 0
	})
	if delivered := p.mesh.Queue("headers", "tasks").Counters[wire.CountDelivered]; delivered != uint64(n)+1 {
		p.Errorf("%d deliveries of %d messages", delivered, n+1)
	}
	if err := worker.Stop(p.Context()); err != nil {
		p.Error(err)
	}
	harness.Await(p, "the undeliverable messages to be counted as ready", func() bool { return p.mesh.Queue("headers", "tasks").Ready == undeliverable })
}

func total(of map[string]int) (n int) {
	for _, each := range of {
		n += each
	}
	return n
}

// topic checks that a plain STOMP subscriber and the mesh's durable subscribers receive messages
// from both the mesh and an external producer.
func (p *fixture) topic() {
	got := make(chan string, 10)
	for _, opt := range []client.WorkOption{client.ObserverID("audit"), client.ConsumerGroup("mail")} {
		if _, err := p.client.Observe(p.Context(), "orders", func(_ context.Context, d *client.Delivery) error {
			got <- string(d.Data)
			return nil
		}, opt); err != nil {
			p.Fatal(err)
		}
	}
	conn := p.externalConn()
	sub, err := conn.Subscribe("/topic/orders", stomp.AckAuto)
	if err != nil {
		p.Fatal(err)
	}
	p.put(conn, "/queue/topic/mark", "") // the receipt proves that the subscription is active
	p.publish(client.Topic("orders"), "ours")
	if m := harness.Receive(p, "the external subscriber's copy", sub.C); string(m.Body) != "ours" {
		p.Errorf("external subscriber got %q, error %v", m.Body, m.Err)
	}
	p.put(conn, "/topic/orders", "theirs")
	seen := map[string]int{}
	for range 4 {
		seen[harness.Receive(p, "the observers' copies", got)]++
	}
	if seen["ours"] != 2 || seen["theirs"] != 2 {
		p.Errorf("observers got %v, want each message twice", seen)
	}
}

// missingDeadLetters checks that DLQ commands succeed on a queue without dead letters and do not
// disturb its consumer.
func (p *fixture) missingDeadLetters() {
	deliveries, _ := p.work("missing", "tasks")
	p.publish(client.Queue("missing", "tasks"), "before")
	harness.Receive(p, "the message before the DLQ commands", deliveries).End <- nil
	for _, command := range [][]string{{"dlq", "ls", "/queue/missing/tasks"}, {"dlq", "redrive", "/queue/missing/tasks"}} {
		if c := p.mesh.Run(command...); c.Code != 0 {
			p.Errorf("%v: %+v", command, c)
		}
	}
	if c := p.mesh.Run("dlq", "ls", "/queue/missing/never"); c.Code != 6 {
		p.Errorf("unknown queue: got %+v, want exit code 6", c)
	}
	p.publish(client.Queue("missing", "tasks"), "after")
	harness.Receive(p, "the message after the DLQ commands", deliveries).End <- nil
}

// manyDeadLetters checks that listing and redriving cover all dead letters when they exceed one
// broker batch.
func (p *fixture) manyDeadLetters() {
	const letters = 300
	var again atomic.Int64
	p.handle("many", "tasks", func(_ context.Context, d *client.Delivery) error {
		if d.Generation == 0 {
			return client.Reject(errFails)
		}
		again.Add(1)
		return nil
	}, client.Concurrency(50))
	for range letters {
		p.publish(client.Queue("many", "tasks"), strings.Repeat("x", 500))
	}
	p.awaitSettled("many", "tasks", letters)
	listed := map[string]bool{}
	for _, l := range p.mesh.DeadLetters("/queue/many/tasks") {
		listed[l.MessageID] = true
	}
	if len(listed) != letters {
		p.Errorf("listed %d dead letters, want %d", len(listed), letters)
	}
	if n, err := p.mesh.Redrive(wire.DLQOpRequest{Queue: "/queue/many/tasks"}); err != nil || n != letters {
		p.Errorf("redrove %d dead letters (error %v)", n, err)
	}
	p.awaitSettled("many", "tasks", 0)
	if n := again.Load(); n != letters {
		p.Errorf("handled %d redriven messages, want all", n)
	}
}

// failuresDoNotBlock checks that messages in backoff do not block new messages.
func (p *fixture) failuresDoNotBlock() {
	const fresh, failing = 100, 10
	var done sync.WaitGroup
	done.Add(fresh)
	p.handle("flow", "tasks", func(_ context.Context, d *client.Delivery) error {
		if string(d.Data) == "fails" {
			return errFails
		}
		done.Done()
		return nil
	}, client.Concurrency(failing), client.Backoff(time.Hour))
	for range failing {
		p.publish(client.Queue("flow", "tasks"), "fails")
	}
	for range fresh {
		p.publish(client.Queue("flow", "tasks"), "fresh")
	}
	all := make(chan struct{})
	go func() { done.Wait(); close(all) }()
	harness.Receive(p, "the new messages", all)
	harness.Await(p, "the failed messages to be delayed", func() bool { return p.mesh.Queue("flow", "tasks").Delayed == failing })
}
