//go:build !no_rabbitmq

package rabbitmq

import (
	"context"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/remote"
)

// queueHandle implements remote.Queue.
type queueHandle struct {
	b *Broker
	names
}

var (
	_ remote.Queue           = (*queueHandle)(nil)
	_ remote.HoldingQueues   = (*queueHandle)(nil)
	_ remote.DLQDeduplicator = (*queueHandle)(nil)
)

// Name implements remote.Queue.
func (s *queueHandle) Name() string { return s.queue }

// Declare implements remote.Queue.
func (s *queueHandle) Declare(ctx context.Context, spec remote.QueueSpec, topic string) error {
	if err := s.b.declare(ctx, s.names, spec); err != nil {
		return err
	}
	if topic == "" {
		return nil
	}
	return s.b.bind(ctx, s.names, topic)
}

// Verify implements remote.Queue. Only topic subscribers need a check: the broker returns a
// direct publish whose queue is missing. AMQP cannot read bindings, so Verify repeats them.
func (s *queueHandle) Verify(ctx context.Context, topic string) (bool, error) {
	if topic == "" {
		return true, nil
	}
	own, members, err := s.b.exchanges(topic)
	if err != nil {
		return false, err
	}
	err = s.b.manage(ctx, func(ch *amqp.Channel) error {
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

// DeclareDLQ implements remote.Queue.
func (s *queueHandle) DeclareDLQ(ctx context.Context) error { return s.b.declareDead(ctx, s.names) }

// Unbind implements remote.Queue.
func (s *queueHandle) Unbind(ctx context.Context, topic string) error {
	return s.b.unbind(ctx, s.names, topic)
}

// Remove implements remote.Queue.
func (s *queueHandle) Remove(ctx context.Context) error {
	err := s.b.remove(ctx, s.queue, s.dead)
	if err == nil {
		s.b.classic.Delete(s.ledger)
	}
	return err
}

// Delay implements remote.HoldingQueues.
func (s *queueHandle) Delay(meta *broker.Meta, now time.Time) int64 { return holdingDelay(meta, now) }

// DeclareHolding implements remote.HoldingQueues.
func (s *queueHandle) DeclareHolding(ctx context.Context, ms int64) error {
	queue, err := s.b.holdingName(s.names, ms)
	if err != nil {
		return err
	}
	return s.b.declareHolding(ctx, s.names, queue, ms)
}

// DeleteHoldings implements remote.HoldingQueues.
func (s *queueHandle) DeleteHoldings(ctx context.Context, delays []int64) error {
	all := make([]string, 0, len(delays))
	for _, ms := range delays {
		if holding, err := s.b.holdingName(s.names, ms); err == nil {
			all = append(all, holding)
		}
	}
	return s.b.remove(ctx, all...)
}

const maxDedupScan = 10_000 // dead letters

// DedupDeadLetters implements remote.DLQDeduplicator. It scans only the oldest dead letters.
func (s *queueHandle) DedupDeadLetters(ctx context.Context) error {
	_, err := s.b.read(ctx, browser{s.dead, true}, maxDedupScan,
		func(*amqp.Channel, *amqp.Delivery) (int64, error) { return 0, nil },
		func() (int64, error) { return 0, nil })
	return err
}
