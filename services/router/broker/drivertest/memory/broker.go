// Package memory is a message broker in memory, with its driver. The driver is the example in
// docs/development/write-a-driver.md. The simulation uses the broker to reproduce the timing of real ones:
// counts that lag, late requeues, and requests that complete after their timeout.
package memory

import (
	"maps"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// Broker stores queues for any number of drivers, each of which uses a Link. It is safe for concurrent use.
type Broker struct {
	latency time.Duration
	closed  chan struct{}
	running sync.WaitGroup

	mu       sync.Mutex // also guards the broker's links and subscriptions
	queues   map[string]*queue
	lastID   int
	countLag time.Duration
	maxBody  int
}

// NewBroker returns an empty broker that executes each request after the given latency.
func NewBroker(latency time.Duration) *Broker {
	return &Broker{latency: latency, queues: map[string]*queue{}, closed: make(chan struct{})}
}

// Close stops the broker's links. Close their drivers first.
func (b *Broker) Close() {
	close(b.closed)
	b.running.Wait()
}

// SetCountLag makes the broker omit each message that it stores from now on from its ready and delayed
// counts for the time d.
func (b *Broker) SetCountLag(d time.Duration) { b.locked(func() { b.countLag = d }) }

// SetMaxBody makes the broker refuse a body above n bytes when it receives the write. Zero removes the limit.
func (b *Broker) SetMaxBody(n int) { b.locked(func() { b.maxBody = n }) }

// Put stores a message without headers, as a program other than Waybill would.
func (b *Broker) Put(name string, body []byte) {
	b.locked(func() { b.queue(name).add(record{body: body}) })
}

// Withdraw deletes the messages of a queue that has no consumer, and returns a function that stores them again.
func (b *Broker) Withdraw(name string) (restore func()) {
	var withdrawn []*record
	b.locked(func() { withdrawn, b.queue(name).records = b.queue(name).records, nil })
	return func() {
		b.locked(func() {
			for _, m := range withdrawn {
				b.queue(name).add(*m)
			}
		})
	}
}

// Lose deletes the ready messages of the matching queues that Waybill has numbered and written once, and returns their number.
func (b *Broker) Lose(match func(name string) bool) (n int) {
	isOriginal := func(m *record) bool {
		d := decode([]record{*m})[0]
		return m.isReady() && d.Message.Number != 0 && d.Copy == 0 && d.Meta.Generation == 0
	}
	b.locked(func() {
		for name, q := range b.queues {
			if match(name) {
				n += int(q.count(isOriginal))
				q.records = slices.DeleteFunc(q.records, isOriginal)
			}
		}
	})
	return n
}

// Len returns the number of a queue's ready messages.
func (b *Broker) Len(name string) (n int) {
	b.locked(func() { n = int(b.queue(name).count((*record).isReady)) })
	return n
}

// DeadLetterAll dead-letters the messages of a queue, like a broker's own policy.
func (b *Broker) DeadLetterAll(name string) {
	b.locked(func() {
		for _, m := range b.queue(name).records {
			m.dead, m.headers[driverutil.HeaderReason] = true, string(protocol.ReasonBroker)
		}
	})
}

// SetCopy sets the copy number of a queue's messages, as if they had been written again for a retry.
func (b *Broker) SetCopy(name string, n int) {
	b.locked(func() {
		for _, m := range b.queue(name).records {
			m.headers = maps.Clone(m.headers)
			m.headers[driverutil.HeaderCopy] = strconv.Itoa(n)
		}
	})
}

// Objects returns the sorted names of the existing queues, and of those with dead letters followed by ".dlq".
func (b *Broker) Objects() (names []string) {
	b.locked(func() {
		for name, q := range b.queues {
			if q.exists {
				names = append(names, name)
			}
			if q.count((*record).isDead) > 0 {
				names = append(names, name+".dlq")
			}
		}
	})
	slices.Sort(names)
	return names
}

func (b *Broker) locked(f func()) {
	b.mu.Lock()
	defer b.mu.Unlock()
	f()
}

// queue returns the named queue, which need not have been declared. The caller must hold b.mu, as for all
// methods of queue.
func (b *Broker) queue(name string) *queue {
	if b.queues[name] == nil {
		b.queues[name] = &queue{broker: b}
	}
	return b.queues[name]
}

// record is a message on the broker.
type record struct {
	id           string
	headers      map[string]string
	body         []byte
	due, countAt time.Time
	dead         bool
	owner        *subscription // holds the message unsettled, or nil
	redelivered  bool
}

func (m *record) isDead() bool    { return m.dead }
func (m *record) isDelayed() bool { return m.due.After(time.Now()) }
func (m *record) isReady() bool   { return !m.dead && m.owner == nil && !m.isDelayed() }

// subscription is the broker's side of a consumer. It outlives a lost connection until the broker detects
// the loss.
type subscription struct {
	connection *connection
	changed    signal
}

type queue struct {
	broker        *Broker
	topic         string
	exists, fifo  bool
	records       []*record
	subscriptions []*subscription // oldest first
}

func (q *queue) add(m record) {
	q.broker.lastID++
	m.id, m.countAt = strconv.Itoa(q.broker.lastID), time.Now().Add(q.broker.countLag)
	q.records = append(q.records, &m)
	q.notify()
}

func (q *queue) remove(id string) {
	q.records = slices.DeleteFunc(q.records, func(m *record) bool { return m.id == id })
	q.notify()
}

func (q *queue) count(match func(*record) bool) (n int64) {
	for _, m := range q.records {
		if match(m) {
			n++
		}
	}
	return n
}

// take assigns ready messages to s until it holds window of them, and returns the time until the next
// delayed message is due. A FIFO queue serves only its oldest subscription.
func (q *queue) take(s *subscription, window int) (batch []record, wait time.Duration) {
	wait = time.Hour
	if i := slices.Index(q.subscriptions, s); i < 0 || q.fifo && i > 0 {
		return nil, wait
	}
	window -= int(q.count(func(m *record) bool { return m.owner == s }))
	for _, m := range q.records {
		if m.isDelayed() {
			wait = min(wait, time.Until(m.due))
		} else if m.isReady() && len(batch) < window {
			batch = append(batch, *m)
			m.owner, m.redelivered = s, true
		}
	}
	return batch, wait
}

// requeue returns the matching unsettled messages to their positions.
func (q *queue) requeue(match func(*record) bool) {
	for _, m := range q.records {
		if m.owner != nil && match(m) {
			m.owner = nil
		}
	}
	q.notify()
}

// unsubscribe ends the matching subscriptions and requeues their messages.
func (q *queue) unsubscribe(match func(*subscription) bool) {
	q.subscriptions = slices.DeleteFunc(q.subscriptions, match)
	q.requeue(func(m *record) bool { return match(m.owner) })
}

func (q *queue) notify() {
	for _, s := range q.subscriptions {
		s.changed.notify()
	}
}

// signal wakes one goroutine. It must have a capacity of 1.
type signal chan struct{}

func (s signal) notify() {
	select {
	case s <- struct{}{}:
	default:
	}
}
