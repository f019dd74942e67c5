package harness

import (
	"context"
	"encoding/json"
	"fmt"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/pkg/client"
)

const (
	meterInterval = 80 * time.Millisecond // per message to one shard: 200 messages per second in total
	meterBatch    = 2                     // messages that are published together
	meterPending  = 100                   // limits the backlog that the Publisher builds up in a stall
	meterHandling = 20 * time.Millisecond // duration of a handler, so that a fault finds deliveries in flight
)

// Stalls is what the clients of a StallMeter observed.
type Stalls struct {
	Publish  time.Duration // the longest wait for the result of a publish
	Delivery time.Duration // the longest time between two deliveries from one queue
	// Problems lists failed publishes, consumed attempts, and messages stored twice or handled out of order.
	Problems []string
	// Repeats is the number of times that a handler ran again for the message it had just handled.
	Repeats int
}

// StallMeter runs a producer and a worker on one FIFO queue per router shard. The producer uses
// Publish, PublishMany or a Publisher, depending on the queue, and sets no deduplication ids.
type StallMeter struct {
	t       testing.TB
	timeout time.Duration

	mu     sync.Mutex
	stalls Stalls
	queues map[string]*meteredQueue // by execution
}

type meteredQueue struct {
	published, handled int // numbers of the latest messages
	delivered          time.Time
	id                 string // of the message handled last
}

// StartStallMeter connects a producer and a worker to url, and runs them until the test ends. timeout
// limits each publish; 0 selects the SDK's default.
func StartStallMeter(t testing.TB, url string, timeout time.Duration) *StallMeter {
	t.Helper()
	m := &StallMeter{t: t, timeout: timeout, queues: make(map[string]*meteredQueue)}
	producer, worker := Connect(t, url), Connect(t, url)
	var producers sync.WaitGroup
	t.Cleanup(producers.Wait)
	methods := []publishMethod{publishEach(producer), publishBatch(producer), publishAsync(t, producer, timeout)}
	for shard := range RouterShards {
		execution := ExecutionInShard("stall", shard)
		q := &meteredQueue{}
		m.queues[execution] = q
		Work(t, worker, execution, "r", func(ctx context.Context, d *client.Delivery) error { return m.handle(ctx, execution, q, d) }, client.FIFO())
		producers.Go(func() { m.produce(t.Context(), methods[shard%len(methods)], execution, q) })
	}
	m.Take()
	return m
}

// publishMethod publishes messages in order, and passes their results to done, possibly after it returns.
type publishMethod func(ctx context.Context, messages []client.Message, done func(error))

func publishEach(c *client.Client) publishMethod {
	return func(ctx context.Context, messages []client.Message, done func(error)) {
		for _, m := range messages {
			_, err := c.Publish(ctx, m.To, m.Data)
			done(err)
		}
	}
}

func publishBatch(c *client.Client) publishMethod {
	return func(ctx context.Context, messages []client.Message, done func(error)) {
		_, err := c.PublishMany(ctx, messages)
		done(err)
	}
}

func publishAsync(t testing.TB, c *client.Client, timeout time.Duration) publishMethod {
	t.Helper()
	var options []client.PublisherOption
	if timeout > 0 {
		options = append(options, client.AckTimeout(timeout))
	}
	p, err := c.NewPublisher(append(options, client.MaxPending(meterPending))...)
	if err != nil {
		t.Fatal(err)
	}
	return func(ctx context.Context, messages []client.Message, done func(error)) {
		for _, m := range messages {
			if err := p.PublishFunc(ctx, m, func(_ *client.Receipt, err error) { done(err) }); err != nil {
				done(err)
			}
		}
	}
}

func (m *StallMeter) produce(ctx context.Context, method publishMethod, execution string, q *meteredQueue) {
	for first := 1; mesh.Sleep(ctx, meterBatch*meterInterval); first += meterBatch {
		m.mu.Lock()
		q.published = first + meterBatch - 1
		m.mu.Unlock()
		m.publish(ctx, method, execution, first)
	}
}

// publish publishes meterBatch messages, numbered from first.
func (m *StallMeter) publish(ctx context.Context, method publishMethod, execution string, first int) {
	if m.timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, m.timeout)
		defer cancel()
	}
	messages := make([]client.Message, meterBatch)
	for i := range messages {
		messages[i] = client.Message{To: client.Queue(execution, "r"), Data: []byte(strconv.Itoa(first + i))}
	}
	began := time.Now()
	method(ctx, messages, func(err error) {
		m.mu.Lock()
		defer m.mu.Unlock()
		m.stalls.Publish = max(m.stalls.Publish, time.Since(began))
		if err != nil {
			m.stalls.Problems = append(m.stalls.Problems, fmt.Sprintf("publish to %s, from message %d: %v", execution, first, err))
		}
	})
}

func (m *StallMeter) handle(ctx context.Context, execution string, q *meteredQueue, d *client.Delivery) error {
	n, err := strconv.Atoi(string(d.Data))
	m.mu.Lock()
	if !q.delivered.IsZero() {
		m.stalls.Delivery = max(m.stalls.Delivery, time.Since(q.delivered))
	}
	switch {
	case d.Attempt > 1 || n != q.handled && n != q.handled+1:
		m.stalls.Problems = append(m.stalls.Problems, fmt.Sprintf("%s: got attempt %d of message %d after message %d", execution, d.Attempt, n, q.handled))
	case n == q.handled && d.ID != q.id:
		m.stalls.Problems = append(m.stalls.Problems, fmt.Sprintf("%s: message %d was stored twice", execution, n))
	case n == q.handled:
		m.stalls.Repeats++
	}
	q.handled, q.id, q.delivered = n, d.ID, time.Now()
	m.mu.Unlock()
	mesh.Sleep(ctx, meterHandling)
	return err
}

// Take waits until every queue has delivered a message that was published after the call. It returns
// the observations since the previous call.
func (m *StallMeter) Take() Stalls {
	m.t.Helper()
	pending := make(map[*meteredQueue]int)
	m.mu.Lock()
	for _, q := range m.queues {
		pending[q] = q.published
	}
	m.mu.Unlock()
	Await(m.t, "every shard delivers a new message", func() bool {
		m.mu.Lock()
		defer m.mu.Unlock()
		for q, n := range pending {
			if q.handled <= n {
				return false
			}
		}
		return true
	})
	m.mu.Lock()
	defer m.mu.Unlock()
	stalls := m.stalls
	m.stalls = Stalls{}
	return stalls
}

// ConcentrateLeaders makes the leader of JetStream's meta group lead the lease and registry buckets
// too, and returns that node. Its failure is the worst case for a failover.
func (c *Nodes) ConcentrateLeaders() *Node {
	c.t.Helper()
	var leader string
	Await(c.t, "one node leads the meta group and the buckets", func() bool {
		leader = c.metaLeader()
		return leader != "" && c.tryMoveLeader("KV_WAYBILL_LEASES", leader) && c.tryMoveLeader("KV_WAYBILL_REGISTRY", leader)
	})
	return c.Node(leader)
}

// MoveLeader waits until the named node leads a stream.
func (c *Nodes) MoveLeader(stream, node string) {
	c.t.Helper()
	Await(c.t, node+" leads "+stream, func() bool { return c.tryMoveLeader(stream, node) })
}

// metaLeader returns the name of the meta group's leader, or "". Only that node replies to the deletion
// of a stream that does not exist, and the audit advisory of the request names it.
func (c *Nodes) metaLeader() string {
	const subject = "$JS.API.STREAM.DELETE.NO_SUCH_STREAM"
	advisories, err := c.nc.SubscribeSync("$JS.EVENT.ADVISORY.API")
	if err != nil {
		return ""
	}
	defer advisories.Unsubscribe()
	if c.nc.PublishRequest(subject, nats.NewInbox(), nil) != nil {
		return ""
	}
	for deadline := time.Now().Add(2 * time.Second); time.Now().Before(deadline); {
		var advisory struct {
			Server  string `json:"server"`
			Subject string `json:"subject"`
		}
		if m, err := advisories.NextMsg(time.Until(deadline)); err == nil && json.Unmarshal(m.Data, &advisory) == nil && advisory.Subject == subject {
			return advisory.Server
		}
	}
	return ""
}

// tryMoveLeader reports whether node leads a stream, and requests that otherwise.
func (c *Nodes) tryMoveLeader(stream, node string) bool {
	var info struct {
		Cluster struct {
			Leader string `json:"leader"`
		} `json:"cluster"`
	}
	reply, err := c.nc.Request("$JS.API.STREAM.INFO."+stream, nil, 2*time.Second)
	if err != nil || json.Unmarshal(reply.Data, &info) != nil {
		return false
	}
	if info.Cluster.Leader != node {
		c.nc.Request("$JS.API.STREAM.LEADER.STEPDOWN."+stream, fmt.Appendf(nil, `{"placement":{"preferred":%q}}`, node), 2*time.Second)
	}
	return info.Cluster.Leader == node
}
