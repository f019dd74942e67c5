//go:build integration

package chaos_test

import (
	"context"
	"fmt"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/harness"
)

// observerSet runs subscribers of one topic and records the messages handled per queue. An observer
// is a durable subscriber. A listener receives messages only while it is connected.
type observerSet struct {
	t     *testing.T
	topic string

	mu      sync.Mutex
	handled map[string]map[string]int // delivery count by queue and message id
	members map[string]int            // deliveries by member
}

func newObserverSet(t *testing.T, topic string) *observerSet {
	return &observerSet{t: t, topic: topic, handled: map[string]map[string]int{}, members: map[string]int{}}
}

// member starts an observer and records its deliveries under queue. The options must give an
// observer id or a consumer group.
func (c *observerSet) member(cl *client.Client, queue, name string, opts ...client.WorkOption) *client.Worker {
	c.t.Helper()
	w, err := cl.Observe(c.t.Context(), c.topic, c.recordingHandler(queue, name), append(opts, client.Name(name), client.Concurrency(4))...)
	if err != nil {
		c.t.Fatal(err)
	}
	return w
}

// listener starts a listener with its own queue.
func (c *observerSet) listener(cl *client.Client, name string) {
	c.t.Helper()
	if _, err := cl.Listen(c.t.Context(), c.topic, c.recordingHandler(name, name), client.Name(name), client.Concurrency(4)); err != nil {
		c.t.Fatal(err)
	}
}

// recordingHandler returns a handler that records deliveries for a member of queue.
func (c *observerSet) recordingHandler(queue, name string) client.Handler {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.handled[queue] == nil {
		c.handled[queue] = map[string]int{}
	}
	return func(_ context.Context, d *client.Delivery) error {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.handled[queue][d.ID]++
		c.members[name]++
		return nil
	}
}

// total returns the number of handled deliveries.
func (c *observerSet) total() (n int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, messages := range c.handled {
		for _, times := range messages {
			n += times
		}
	}
	return n
}

// check verifies that every queue handled each confirmed message once. An unconfirmed message must
// be in all queues or in none.
func (c *observerSet) check(confirmed map[string]bool) {
	c.t.Helper()
	c.mu.Lock()
	defer c.mu.Unlock()
	everywhere := map[string]int{}
	for queue, messages := range c.handled {
		for id := range confirmed {
			if messages[id] == 0 {
				c.t.Errorf("%s has missed message %s", queue, id)
			}
		}
		for id, times := range messages {
			everywhere[id]++
			if times != 1 {
				c.t.Errorf("%s has handled message %s %d times", queue, id, times)
			}
		}
	}
	for id, queues := range everywhere {
		if queues != len(c.handled) {
			c.t.Errorf("message %s is in %d of %d queues", id, queues, len(c.handled))
		}
	}
}

// startPublishing publishes to a topic in the background. The stop function returns the ids of the
// confirmed messages.
func startPublishing(t *testing.T, m *harness.Mesh, topic string, publishers int) (stop func() map[string]bool, count func() int64) {
	t.Helper()
	cl := m.Connect()
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	var confirmed sync.Map
	var jobs, n atomic.Int64
	for range publishers {
		running.Go(func() {
			for ctx.Err() == nil {
				job := strconv.FormatInt(jobs.Add(1), 10)
				for ctx.Err() == nil {
					receipt, err := cl.Publish(ctx, client.Topic(topic), []byte(job), client.DedupID(job))
					if err == nil {
						confirmed.Store(receipt.MessageID, true)
						n.Add(1)
						break
					}
					pause(ctx, retryInterval)
				}
			}
		})
	}
	t.Cleanup(func() { cancel(); running.Wait() })
	return func() map[string]bool {
		cancel()
		running.Wait()
		ids := map[string]bool{}
		confirmed.Range(func(id, _ any) bool { ids[id.(string)] = true; return true })
		return ids
	}, n.Load
}

// Of 200 observers, half of them in groups of five, some leave and rejoin under load. Each queue
// must handle each message once, and no permanent group member may starve.
func TestObservers_ChurnDeliversEachMessageOnce(t *testing.T) {
	t.Parallel()
	const groups, size, singles, churners, rounds, messages = 20, 5, 100, 4, 8, 400
	m := harness.Start(t)
	c := newObserverSet(t, "orders.created")
	clients := make([]*client.Client, 10)
	for i := range clients {
		clients[i] = m.Connect()
	}
	join := func(i int, name string) func() *client.Worker {
		cl := clients[i%len(clients)]
		if i < groups*size {
			group := fmt.Sprint("g", i/size)
			return func() *client.Worker { return c.member(cl, "@"+group, name, client.ConsumerGroup(group)) }
		}
		return func() *client.Worker { return c.member(cl, name, name, client.ObserverID(name)) }
	}
	workers := make([]*client.Worker, groups*size+singles)
	var joining sync.WaitGroup
	for i := range workers {
		joining.Go(func() { workers[i] = join(i, fmt.Sprint("o", i))() })
	}
	joining.Wait()
	stop, count := startPublishing(t, m, c.topic, 4)
	var churning sync.WaitGroup
	for churner := range churners {
		churning.Go(func() {
			for range rounds { // the first two members of each group never leave
				i := harness.Random(t).IntN(len(workers)/churners)*churners + churner
				if i < groups*size && i%size < 2 {
					continue
				}
				if err := workers[i].Dispose(t.Context()); err != nil {
					t.Errorf("disposing: %v", err)
				}
				pause(t.Context(), time.Duration(harness.Random(t).IntN(50))*time.Millisecond)
				workers[i] = join(i, fmt.Sprint("o", i))()
			}
		})
	}
	churning.Wait()
	harness.Await(t, "the messages to be published", func() bool { return count() >= messages })
	confirmed := stop()
	harness.Await(t, "every copy to be handled", func() bool { return c.total() >= len(confirmed)*(groups+singles) })
	m.AwaitIdle("", harness.Timeout)
	c.check(confirmed)
	for i := range groups * size {
		if name := fmt.Sprint("o", i); i%size < 2 && c.members[name] < len(confirmed)/(4*size) {
			t.Errorf("%s of group g%d has starved: %d of %d messages", name, i/size, c.members[name], len(confirmed))
		}
	}
	t.Logf("%d messages, %d deliveries", len(confirmed), c.total())
}

// The mesh is killed during fan-out. The observers survive, so each queue must handle each
// confirmed message exactly once.
func TestFanOut_DeliversOnceAcrossMeshKills(t *testing.T) {
	t.Parallel()
	const observers, kills = 30, 4
	m := harness.Start(t)
	c := newObserverSet(t, "news")
	cl := m.Connect()
	for i := range observers {
		name := fmt.Sprint("o", i)
		if i%3 == 0 {
			c.member(cl, "@"+name, name, client.ConsumerGroup(name))
			c.member(cl, "@"+name, name+"-too", client.ConsumerGroup(name))
			continue
		}
		c.member(cl, name, name, client.ObserverID(name))
	}
	stop, _ := startPublishing(t, m, c.topic, 8)
	for range kills {
		target := c.total() + 1 + harness.Random(t).IntN(3000)
		harness.Await(t, "more deliveries", func() bool { return c.total() >= target })
		m.Kill()
		m.Restart()
	}
	target := c.total() + 1000
	harness.Await(t, "deliveries after the last restart", func() bool { return c.total() >= target })
	confirmed := stop()
	harness.Await(t, "every copy to be handled", func() bool { return c.total() >= len(confirmed)*observers })
	m.AwaitIdle("", harness.Timeout)
	c.check(confirmed)
	t.Logf("%d messages confirmed, %d deliveries", len(confirmed), c.total())
}

// The mesh is killed together with some listeners. Surviving listeners must receive each confirmed
// message once, and the killed listeners' bindings and queues must be deleted.
func TestListeners_StayBoundAcrossMeshKills(t *testing.T) {
	t.Parallel()
	const listeners, victims, kills = 10, 3, 3
	m := harness.Start(t)
	c := newObserverSet(t, "news")
	cl := m.Connect()
	for i := range listeners {
		c.listener(cl, fmt.Sprint("l", i))
	}
	stop, _ := startPublishing(t, m, c.topic, 8)
	for range kills {
		var dying [victims]*harness.Worker
		for i := range dying {
			dying[i] = harness.StartWorker(t, harness.WorkerSpec{URL: m.URL, Topic: c.topic, Listen: true})
			dying[i].Delivery() // proves that the listener is bound
		}
		target := c.total() + 1 + harness.Random(t).IntN(1000)
		harness.Await(t, "more deliveries", func() bool { return c.total() >= target })
		m.Kill()
		for _, w := range dying {
			w.Kill()
		}
		m.Restart()
	}
	target := c.total() + 1000
	harness.Await(t, "deliveries after the last restart", func() bool { return c.total() >= target })
	confirmed := stop()
	harness.Await(t, "every copy to be handled", func() bool { return c.total() >= len(confirmed)*listeners })
	harness.Await(t, "the killed listeners to be unbound", func() bool {
		r, err := cl.Publish(t.Context(), client.Topic(c.topic), nil)
		if err != nil {
			t.Fatal(err)
		}
		confirmed[r.MessageID] = true
		return r.Listeners == listeners
	})
	harness.Await(t, "the killed listeners' queues to be deleted", func() bool { return len(m.Queues("")) == listeners })
	m.AwaitIdle("", harness.Timeout)
	c.check(confirmed)
}

// A killed member's in-flight messages go to the other members without consuming an attempt.
func TestConsumerGroup_TakesOverFromKilledMember(t *testing.T) {
	t.Parallel()
	const held = 10
	m := harness.Start(t)
	spec := harness.WorkerSpec{URL: m.URL, Topic: "orders", Group: "g", Concurrency: held}
	victim := harness.StartWorker(t, spec)
	cl := m.Connect()
	ids := map[string]bool{}
	for range held {
		receipt, err := cl.Publish(t.Context(), client.Topic("orders"), []byte(harness.Hold))
		if err != nil || receipt.Listeners != 1 {
			t.Fatalf("%+v, %v", receipt, err)
		}
		ids[receipt.MessageID] = true
	}
	for range held {
		victim.Delivery()
	}
	var mu sync.Mutex
	_, err := cl.Observe(t.Context(), "orders", func(_ context.Context, d *client.Delivery) error {
		mu.Lock()
		defer mu.Unlock()
		if !ids[d.ID] || d.Attempt != 1 {
			t.Errorf("%s came at attempt %d", d.ID, d.Attempt)
		}
		delete(ids, d.ID)
		return nil
	}, client.ConsumerGroup("g"))
	if err != nil {
		t.Fatal(err)
	}
	victim.Kill()
	harness.Await(t, "the remaining member to handle all messages", func() bool {
		mu.Lock()
		defer mu.Unlock()
		return len(ids) == 0
	})
	m.AwaitIdle("", harness.Timeout)
	if q := m.QueueNamed("orders::@g"); q.Counters["failed"] != 0 || q.Counters["acknowledged"] != held || q.Dead != 0 {
		t.Errorf("%+v", q)
	}
}
