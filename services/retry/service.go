// Package retry implements the retry service. It decides whether a message is retried, requeued or
// dead-lettered after an unacknowledged delivery, and stores delayed messages until they are due.
package retry

import (
	"context"
	"errors"

	"go.opentelemetry.io/otel"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/tracing"
)

const serviceName = "retry"

// Options configures a Service.
type Options = shardhost.Options

// Service is one instance of the retry service.
type Service struct {
	host   *shardhost.Host[*delayQueue]
	tracer *tracing.Tracer // nil if tracing is disabled
}

// New returns a service that is ready to start. It returns INVALID_NAME if Instance is not a valid
// subject token, and INVALID_ARGS if a numeric option is negative.
func New(o Options) (*Service, error) {
	s := &Service{tracer: tracing.New(otel.GetTracerProvider(), tracerName, o.Version)}
	host, err := shardhost.NewHost(shardhost.HostOptions[*delayQueue]{
		Service: serviceName, Options: o,
		NewOwner: func() *delayQueue { return newDelayQueue(&s.host.Routers, s.tracer) },
		Requests: s.requests,
		Queues:   wire.OpDelayedQueues,
		Fill:     func(info *wire.QueueInfo, idle int64) { info.Delayed = idle },
		Gauge:    "messages_delayed",
		Overdue:  (*delayQueue).overdue,
	})
	if err != nil {
		return nil, err
	}
	s.host = host
	return s, nil
}

// Start connects to NATS, opens this instance's shards and begins serving requests. It returns
// UNAVAILABLE if NATS is not reachable before ctx ends, and a *ledger.CorruptionError if a log is
// unreadable. Start must be called only once.
func (s *Service) Start(ctx context.Context) error {
	return s.host.Start(ctx, func() error {
		m := s.host.Mesh
		return errors.Join(
			mesh.Handle(m, wire.OpDecide, decide),
			mesh.Handle(m, wire.OpDelayedList, s.list),
			mesh.Handle(m, wire.OpDelayedRelease, func(ctx context.Context, q wire.DelayedOpRequest) (wire.DelayedOpReply, error) {
				return s.applyOp(ctx, shardhost.OpRelease, q)
			}),
			mesh.Handle(m, wire.OpDelayedCancel, func(ctx context.Context, q wire.DelayedOpRequest) (wire.DelayedOpReply, error) {
				return s.applyOp(ctx, shardhost.OpCancel, q)
			}),
		)
	})
}

func (*Service) requests() []shardhost.Endpoint[*delayQueue] {
	findRPC := shardhost.FindEndpoint(protocol.MessageDelayed, func(s *delayQueue) shardhost.Finder { return s.ledger })
	return []shardhost.Endpoint[*delayQueue]{listRPC, opRPC, holdingsRPC, countRPC, findRPC}
}

// Stop finishes pending requests, commits outstanding writes and releases the shards to other
// instances. It waits at most until ctx ends. Repeated calls wait for the first call to finish.
func (s *Service) Stop(ctx context.Context) error { return s.host.Stop(ctx) }

// Done returns a channel that is closed when the service has stopped.
func (s *Service) Done() <-chan struct{} { return s.host.Done() }

// Err returns the error that the service stopped with, if any. It is valid after Done is closed.
func (s *Service) Err() error { return s.host.Err() }
