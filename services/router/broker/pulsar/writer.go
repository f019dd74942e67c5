//go:build !no_pulsar

package pulsar

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
	"github.com/apache/pulsar-client-go/pulsar/backoff"
	exponential "github.com/cenkalti/backoff/v5"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

const (
	// maxInFlight limits the unconfirmed messages per topic.
	maxInFlight = 1000
	// confirmTimeout is how long the broker may take to confirm a message.
	confirmTimeout = 30 * time.Second
	// producerIdleTimeout is how long an unused producer stays open.
	producerIdleTimeout = time.Minute
)

// reconnectBackoff adapts the drivers' reconnect backoff to the client's interface.
type reconnectBackoff struct{ exponential.BackOff }

func newReconnectBackoff() backoff.Policy { return reconnectBackoff{driverutil.NewReconnectBackoff()} }

// Next returns the delay before the next reconnect.
func (p reconnectBackoff) Next() time.Duration { return p.NextBackOff() }

// IsMaxBackoffReached returns false. The client uses the result only for a metric that Waybill does not export.
func (reconnectBackoff) IsMaxBackoffReached() bool { return false }

// outgoing is a message to be written. done is called once, from any goroutine:
// with nil when the broker has confirmed it.
type outgoing struct {
	ctx     context.Context //nolint:containedctx // the caller's context
	message *pulsar.ProducerMessage
	done    func(err error)
}

// writers holds the active writer of each topic.
type writers struct {
	mu  sync.Mutex
	all map[string]*writer
}

// writer writes to one topic in order. It does not batch, so that each message can be acknowledged,
// counted and found individually.
type writer struct {
	b       *Broker
	topic   string
	wake    chan struct{}
	stop    chan struct{} // closed to stop the writer
	stopped chan struct{} // closed when the writer has stopped

	mu           sync.Mutex
	waiting      []*outgoing
	inFlight     int
	lastProgress time.Time // time of the last confirm, or of the first send after being idle
}

// producer is a Pulsar producer that is discarded when its connection is lost. Letting it reconnect
// would cause a race in the client library, which could send on the producer while modifying it.
type producer struct {
	pulsar.Producer
	lost atomic.Bool
}

// write queues a message for a topic, starting the topic's writer if necessary.
func (b *Broker) write(topic string, o *outgoing) {
	if o.message.Payload == nil { // the client would publish a null value, which Java consumers receive as null
		o.message.Payload = []byte{}
	}
	b.writers.mu.Lock()
	defer b.writers.mu.Unlock()
	if b.writers.all == nil {
		b.writers.all = make(map[string]*writer)
	}
	w := b.writers.all[topic]
	if w == nil {
		w = &writer{b: b, topic: topic, wake: make(chan struct{}, 1), stop: make(chan struct{}), stopped: make(chan struct{})}
		b.writers.all[topic] = w
		b.Running.Go(w.run)
	}
	w.mu.Lock()
	w.waiting = append(w.waiting, o)
	w.mu.Unlock()
	w.notify()
}

// stop stops a topic's writer and waits until its producer is closed.
func (w *writers) stop(topic string) {
	w.mu.Lock()
	at := w.all[topic]
	delete(w.all, topic)
	w.mu.Unlock()
	if at == nil {
		return
	}
	close(at.stop)
	<-at.stopped
}

// retire removes an idle writer. It returns false if the writer still has messages.
func (w *writers) retire(at *writer) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	at.mu.Lock()
	defer at.mu.Unlock()
	if len(at.waiting)+at.inFlight > 0 {
		return false
	}
	if w.all[at.topic] == at {
		delete(w.all, at.topic)
	}
	return true
}

func (w *writer) notify() { driverutil.Signal(w.wake) }

// run writes until the writer is stopped or has been idle for producerIdleTimeout.
func (w *writer) run() {
	defer close(w.stopped)
	var p *producer
	defer func() {
		if p != nil {
			p.Close()
		}
		w.failPending(driver.ErrNotWritten)
	}()
	ticker := time.NewTicker(time.Second)
	defer ticker.Stop()
	for idle := time.Now(); ; {
		select {
		case <-w.wake:
			idle = time.Now()
		case <-ticker.C:
			if time.Since(idle) > producerIdleTimeout && w.b.writers.retire(w) {
				return
			}
		case <-w.stop:
			return
		case <-w.b.Ctx.Done():
			return
		}
		p = w.ensureProducer(p)
		if p != nil {
			w.send(p)
		}
	}
}

// ensureProducer returns p, or a replacement if p is unusable. It returns nil if no producer is
// needed or its creation fails.
func (w *writer) ensureProducer(p *producer) *producer {
	w.mu.Lock()
	overdue := w.inFlight > 0 && time.Since(w.lastProgress) > confirmTimeout
	wanted := len(w.waiting) > 0
	w.mu.Unlock()
	if p != nil && (overdue || p.lost.Load()) {
		p.Close() // messages in flight fail as unconfirmed
		p = nil
	}
	if p != nil || !wanted {
		return p
	}
	created, err := w.newProducer()
	if err != nil {
		w.failPending(w.producerError(err))
		return nil
	}
	return created
}

// producerError converts a failure to create a producer to one of the write errors of package driver.
// Pulsar enforces a backlog quota by closing a topic's producers and refusing new ones. The client
// reports that only as text, which begins the same for both blocking policies.
func (w *writer) producerError(err error) error {
	if strings.Contains(err.Error(), "ProducerBlockedQuotaExceeded") {
		return w.b.FullError("refuses writes to topic %s, which exceeds its backlog quota; drain or purge it, or raise the quota (pulsar-admin namespaces set-backlog-quota), and retry", w.topic)
	}
	return fmt.Errorf("%w (%w)", driver.ErrNotWritten, err)
}

// newProducer creates a producer that does not reconnect. The client calls BackOffPolicyFunc when
// the connection is lost, which marks the producer as lost.
func (w *writer) newProducer() (*producer, error) {
	p := &producer{}
	parts, err := w.b.client().TopicPartitions(w.topic)
	if err == nil && (len(parts) != 1 || parts[0] != w.topic) {
		err = protocol.Errorf(protocol.CodeConflict, "topic %s has partitions, but a queue must not be partitioned", w.topic)
	}
	if err != nil {
		return nil, err
	}
	p.Producer, err = w.b.client().CreateProducer(pulsar.ProducerOptions{
		Topic: w.topic, SendTimeout: -1, MaxPendingMessages: 2 * maxInFlight, DisableBatching: true, MaxReconnectToBroker: new(uint(0)),
		BackOffPolicyFunc: func() backoff.Policy {
			w.b.epoch.Add(1)
			p.lost.Store(true)
			w.notify()
			return newReconnectBackoff()
		},
	})
	return p, err
}

// failPending fails all queued messages with err.
func (w *writer) failPending(err error) {
	w.mu.Lock()
	waiting := w.waiting
	w.waiting = nil
	w.mu.Unlock()
	for _, o := range waiting {
		o.done(err)
	}
}

// send writes queued messages, up to maxInFlight.
func (w *writer) send(p *producer) {
	for {
		w.mu.Lock()
		if len(w.waiting) == 0 || w.inFlight >= maxInFlight || p.lost.Load() {
			w.mu.Unlock()
			return
		}
		o := w.waiting[0]
		w.waiting[0] = nil
		w.waiting = w.waiting[1:]
		if w.inFlight == 0 {
			w.lastProgress = time.Now()
		}
		w.inFlight++
		w.mu.Unlock()
		if o.ctx.Err() != nil {
			w.onSent(p, o, driver.ErrNotWritten)
			continue
		}
		if err := w.b.checkLimits(w.topic, o.message); err != nil { // the limit may be newer than the call of Encode
			w.onSent(p, o, err)
			continue
		}
		p.SendAsync(context.Background(), o.message, func(_ pulsar.MessageID, _ *pulsar.ProducerMessage, err error) { w.onSent(p, o, err) })
	}
}

// onSent reports the result of a write.
func (w *writer) onSent(p *producer, o *outgoing, err error) {
	if isFatal(err) {
		p.lost.Store(true)
	}
	w.mu.Lock()
	w.inFlight--
	w.lastProgress = time.Now()
	more := len(w.waiting) > 0 && w.inFlight <= maxInFlight/2
	w.mu.Unlock()
	if more {
		w.notify()
	}
	o.done(w.b.translateError(err))
}

// isFatal reports whether err makes a producer permanently unusable.
func isFatal(err error) bool {
	return errors.Is(err, pulsar.ErrProducerClosed) || errors.Is(err, pulsar.ErrTopicNotfound) ||
		errors.Is(err, pulsar.ErrTopicTerminated) || errors.Is(err, pulsar.ErrProducerFenced)
}

// isTooLarge reports whether the client has applied the size limit that the broker announced on the connection. The
// error for a message that exceeds it only together with its properties is not exported.
func isTooLarge(err error) bool {
	return errors.Is(err, pulsar.ErrMessageTooLarge) || strings.Contains(err.Error(), "exceeds MaxMessageSize")
}

// translateError converts a client error to one of the write errors of package driver.
func (b *Broker) translateError(err error) error {
	_, isCoded := errors.AsType[*protocol.Error](err)
	switch {
	case err == nil, isCoded, errors.Is(err, driver.ErrNotWritten):
		return err
	case isTooLarge(err):
		return b.tooLargeError("its maxMessageSize")
	case errors.Is(err, pulsar.ErrProducerClosed):
		return driver.ErrUnconfirmed
	default:
		return fmt.Errorf("%w: %w", driver.ErrRejected, err)
	}
}
