//go:build !no_rabbitmq

package rabbitmq

import (
	"context"
	"errors"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

// queueHandle manages one queue on the broker, together with its dead-letter queue, its topic
// binding and its holding queues, in which delayed messages wait.
type queueHandle struct {
	b *Broker
	names
}

var _ driver.Queue = (*queueHandle)(nil)

// Name returns the queue's name on the broker.
func (s *queueHandle) Name() string { return s.queue }

// Declare creates the queue and its dead-letter queue, and binds the queue to topic if topic is not
// empty.
func (s *queueHandle) Declare(ctx context.Context, spec driver.QueueSpec, topic string) error {
	if err := s.b.topology.declare(ctx, s.names, spec); err != nil {
		return err
	}
	if topic == "" {
		return nil
	}
	return s.b.topology.bind(ctx, s.names, topic)
}

// Verify reports whether the queue and the exchanges of topic still exist. AMQP cannot read
// bindings, so Verify creates them again. A queue without a topic is not checked, because the
// broker returns a direct publish whose queue is missing.
func (s *queueHandle) Verify(ctx context.Context, topic string) (bool, error) {
	if topic == "" {
		return true, nil
	}
	own, members, err := s.b.layout.exchanges(topic)
	if err != nil {
		return false, err
	}
	err = s.b.links.manage(ctx, func(ch *amqp.Channel) error {
		if err := ch.ExchangeBind(members, "", own, false, nil); err != nil {
			return err
		}
		return ch.QueueBind(s.queue, "", members, false, nil)
	})
	if isCode(err, amqp.NotFound) {
		return false, nil
	}
	return err == nil, s.b.Wrap("failed to verify queue "+s.queue, err)
}

// DeclareDLQ creates the queue's dead-letter queue and binds it to the dead-letter exchange.
func (s *queueHandle) DeclareDLQ(ctx context.Context) error {
	s.b.topology.newQueues.hasten(s.queue)
	return s.b.topology.declareDead(ctx, s.names)
}

// Unbind stops the queue from receiving the topic's messages.
func (s *queueHandle) Unbind(ctx context.Context, topic string) error {
	return s.b.topology.unbind(ctx, s.names, topic)
}

// Remove deletes the queue, its dead-letter queue and the holding queues for delays.
func (s *queueHandle) Remove(ctx context.Context, delays []int64) error {
	return s.b.DeadLetters.Exclude(ctx, s.ledger, func() error {
		t := s.b.topology
		isDeferred := t.isDeadDeferred(s.names)
		err := s.Trim(ctx, delays)
		if isDeferred && t.newQueues.find(s.dead) == nil { // this router has not created it, so it is not worth a marker
			return errors.Join(err, t.Wrap("failed to delete queue "+s.dead, t.sendDeletion(ctx, s.dead)))
		}
		return errors.Join(err, t.remove(ctx, s.dead))
	})
}

// Trim deletes the queue and the holding queues for delays. It deletes the holding queues first, because they would
// return messages to the main queue.
func (s *queueHandle) Trim(ctx context.Context, delays []int64) error {
	holdings := make([]string, 0, len(delays))
	for _, ms := range delays {
		if holding, err := s.b.layout.holdingName(s.names, ms); err == nil {
			holdings = append(holdings, holding)
		}
	}
	err := s.b.topology.remove(ctx, append(holdings, s.queue)...)
	if err == nil {
		s.b.topology.traits.Delete(s.ledger)
	}
	return err
}

// HoldingDelay returns the delay, in milliseconds, of the holding queue in which the message must
// wait, or 0 if it needs none.
func (s *queueHandle) HoldingDelay(meta *message.Meta, now time.Time) int64 {
	return s.b.topology.usableDelay(s.names, holdingDelay(meta, now))
}

// DeclareHolding creates the holding queue for a delay of ms milliseconds, unless it exists.
func (s *queueHandle) DeclareHolding(ctx context.Context, ms int64) error {
	queue, err := s.b.layout.holdingName(s.names, ms)
	if err != nil {
		return err
	}
	s.b.topology.newQueues.hasten(s.queue) // the retries that return to it are not kept
	return s.b.topology.declareHolding(ctx, s.names, queue, ms)
}

const maxDedupScan = 10_000 // the number of dead letters that DedupDeadLetters reads

// DedupDeadLetters deletes duplicates among the oldest maxDedupScan dead letters.
func (s *queueHandle) DedupDeadLetters(ctx context.Context) error {
	n := 0
	_, err := s.b.VisitDeadLetters(ctx, s.ledger, driver.Visit{Decide: func(*driver.StoredMessage) driver.Action {
		n++
		if n >= maxDedupScan {
			return driver.Stop
		}
		return driver.Keep // the reader deletes the duplicates that it passes
	}})
	return err
}
