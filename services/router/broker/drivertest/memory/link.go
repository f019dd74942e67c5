package memory

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

// Link is the network path between one process and the broker. It carries one connection at a time.
type Link struct {
	broker  *Broker
	current *connection
}

// NewLink returns a connected link.
func (b *Broker) NewLink() *Link { return &Link{broker: b, current: b.connect(0)} }

// Stall holds the link's requests and deliveries for the time d. The broker then executes the requests in
// order, including those whose callers have timed out.
func (l *Link) Stall(d time.Duration) {
	l.broker.locked(func() { l.current.resumeAt = time.Now().Add(max(d, time.Until(l.current.resumeAt))) })
}

// Cut ends the link's connection and keeps the link down for the time outage. The driver notices
// immediately, and its requests in transit fail as unconfirmed. The broker notices after the time
// detection. Until then, it executes those requests and does not requeue the unsettled deliveries.
func (l *Link) Cut(outage, detection time.Duration) {
	var unconfirmed []request
	l.broker.locked(func() {
		c := l.current
		l.current = l.broker.connect(max(outage, time.Until(c.openAt)))
		unconfirmed, c.detectAt = slices.Clone(c.requests), time.Now().Add(detection)
		close(c.lost)
		c.changed.notify()
	})
	for _, r := range unconfirmed {
		r.done(driver.ErrUnconfirmed)
	}
}

func (l *Link) connection() (c *connection) {
	l.broker.locked(func() { c = l.current })
	return c
}

// connection passes requests to the broker in order.
type connection struct {
	broker  *Broker
	openAt  time.Time
	lost    chan struct{}
	changed signal

	requests []request
	resumeAt time.Time // the end of a stall
	detectAt time.Time // when the broker detects the loss; zero until lost is closed
}

type request struct {
	due     time.Time
	execute func() // runs with the broker's lock held
	done    func(error)
}

func (b *Broker) connect(after time.Duration) *connection {
	c := &connection{broker: b, openAt: time.Now().Add(after), lost: make(chan struct{}), changed: make(signal, 1)}
	b.running.Go(c.serve)
	return c
}

func (c *connection) isOpen() bool {
	select {
	case <-c.lost:
		return false
	default:
		return !time.Now().Before(c.openAt)
	}
}

// send queues a request and calls done once, with nil if the broker has confirmed it.
func (c *connection) send(execute func(), done func(error)) {
	var once sync.Once
	var open bool
	c.broker.locked(func() {
		if open = c.isOpen(); open {
			c.requests = append(c.requests, request{time.Now().Add(c.broker.latency), execute, func(err error) { once.Do(func() { done(err) }) }})
			c.changed.notify()
		}
	})
	if !open {
		done(driver.ErrNotWritten)
	}
}

// call sends a request and waits for its confirmation. After an error, execute may still run.
func (c *connection) call(ctx context.Context, execute func()) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	result := make(chan error, 1)
	c.send(execute, func(err error) { result <- err })
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// serve executes requests until the broker has detected the loss of the connection or is closed.
func (c *connection) serve() {
	for {
		executed, wait, ended := c.executeDue()
		for _, r := range executed {
			r.done(nil)
		}
		if ended {
			return
		}
		select {
		case <-time.After(wait):
		case <-c.changed:
		case <-c.broker.closed:
			return
		}
	}
}

func (c *connection) executeDue() (executed []request, wait time.Duration, ended bool) {
	c.broker.mu.Lock()
	defer c.broker.mu.Unlock()
	wait = time.Hour
	for len(c.requests) > 0 {
		r := c.requests[0]
		if left := max(time.Until(r.due), time.Until(c.resumeAt)); left > 0 {
			wait = left
			break
		}
		r.execute()
		executed, c.requests = append(executed, r), c.requests[1:]
	}
	if c.detectAt.IsZero() {
		return executed, wait, false
	}
	if left := time.Until(c.detectAt); left > 0 {
		return nil, min(wait, left), false
	}
	for _, q := range c.broker.queues {
		q.unsubscribe(func(s *subscription) bool { return s.connection == c })
	}
	return nil, 0, true
}
