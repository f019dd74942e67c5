// Package dlq implements the dead-letter queue service. It stores messages that were rejected or
// exhausted their attempts, with the reason, until an operator redrives or discards them.
package dlq

import (
	"context"
	"errors"
	"log/slog"

	"go.opentelemetry.io/otel"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/ops/task"
	"github.com/waybill-mq/waybill/internal/ops/triage"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/tracing"
)

const serviceName = "dlq"

// Options configures a Service.
type Options = shardhost.Options

// Service is one instance of the dlq service.
type Service struct {
	host   *shardhost.Host[*dlqShard]
	tasks  *taskHost
	tracer *tracing.Tracer // nil if tracing is disabled
}

// New returns a service that is ready to start. It returns INVALID_NAME if Instance is not a valid
// subject token, and INVALID_ARGS if a numeric option is negative.
func New(o Options) (*Service, error) {
	s := &Service{tracer: tracing.New(otel.GetTracerProvider(), tracerName, o.Version)}
	host, err := shardhost.NewHost(shardhost.HostOptions[*dlqShard]{
		Service: serviceName, Options: o,
		NewOwner: func() *dlqShard { return newDLQShard(&s.host.Routers, s.admit, s.tracer) },
		Requests: s.requests,
		Attach:   func(shard *shardhost.Shard[*dlqShard]) func(context.Context) { return s.tasks.attach(shard) },
		Queues:   wire.OpDLQQueues,
		Fill:     func(info *wire.QueueInfo, idle int64) { info.Dead = idle },
		Gauge:    "messages_dead",
	})
	if err != nil {
		return nil, err
	}
	s.host = host
	s.tasks = newTaskHost(host, map[string]task.Kind{
		wire.TaskRedrive: deadLetterTasks{s}, wire.TaskDiscard: deadLetterTasks{s},
	}, o.Logger)
	return s, nil
}

// Start connects to NATS, opens this instance's shards and begins serving requests. It returns
// UNAVAILABLE if NATS is not reachable before ctx ends, and a *ledger.CorruptionError if a log is
// unreadable. Start must be called only once.
func (s *Service) Start(ctx context.Context) error {
	return s.host.Start(ctx, func() error {
		m := s.host.Mesh
		s.host.Go("retention", func(ctx context.Context, log *slog.Logger) { retention{s.host, log}.run(ctx) })
		return errors.Join(
			s.tasks.addEndpoints(),
			mesh.Handle(m, wire.OpTaskRedrive, deadLetterTasks{s}.starter(wire.TaskRedrive)),
			mesh.Handle(m, wire.OpTaskDiscard, deadLetterTasks{s}.starter(wire.TaskDiscard)),
			mesh.Handle(m, wire.OpDLQList, s.list),
			mesh.Handle(m, wire.OpDLQShow, s.show),
			mesh.Handle(m, wire.OpDLQSearch, s.searchDeadLetters),
			mesh.Handle(m, wire.OpDLQCauses, s.causes),
			mesh.Handle(m, wire.OpDLQRedrive, func(ctx context.Context, q wire.DLQOpRequest) (wire.DLQOpReply, error) {
				return s.applyOp(ctx, triage.Redrive, q)
			}),
			mesh.Handle(m, wire.OpDLQDiscard, func(ctx context.Context, q wire.DLQOpRequest) (wire.DLQOpReply, error) {
				return s.applyOp(ctx, triage.Discard, q)
			}),
			mesh.Handle(m, wire.OpDLQEdit, s.edit),
		)
	})
}

// requests returns the requests that the owner of a shard serves. Those of tasks are sent only to the first shard.
func (s *Service) requests() []shardhost.Endpoint[*dlqShard] {
	return []shardhost.Endpoint[*dlqShard]{
		boundsRPC, searchRPC, causesRPC, applyRPC, existsRPC,
		shardhost.FindEndpoint(protocol.MessageDead, func(d *dlqShard) shardhost.Finder { return &d.byID }),
		locateRPC, editRPC, expireRPC,
		holdingsRPC,
		s.tasks.add, s.tasks.list, s.tasks.show, s.tasks.pause, s.tasks.resume, s.tasks.cancel,
	}
}

// Stop finishes pending requests, commits outstanding ledger writes and releases the shards to
// other instances. It waits at most until ctx ends. Repeated calls wait for the first call to
// finish.
func (s *Service) Stop(ctx context.Context) error {
	s.tasks.stop(ctx)
	return s.host.Stop(ctx)
}

// Done returns a channel that is closed when the service has stopped.
func (s *Service) Done() <-chan struct{} { return s.host.Done() }

// Err returns the error that the service stopped with, if any. It is valid after Done is closed.
func (s *Service) Err() error { return s.host.Err() }
