// Package dlq implements the dead-letter queue service. It stores messages that were rejected or
// exhausted their attempts, with the reason, until an operator redrives or discards them.
package dlq

import (
	"context"
	"errors"
	"log/slog"

	"go.opentelemetry.io/otel"

	"github.com/waybill-mq/waybill/internal/lease"
	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/internal/shardhost"
	"github.com/waybill-mq/waybill/internal/task"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/tracing"
)

const serviceName = "dlq"

// Options configures a Service.
type Options struct {
	Mesh mesh.ConnectOptions
	// Instance is the unique name of this instance and must be a single subject token. An instance
	// that restarts under the same name regains its shards immediately. The default is a random
	// name.
	Instance string
	Version  string
	Logger   *slog.Logger // nil disables logging
	// Ledgers is the number of shards, which is fixed at the service's first start. The default is 4.
	// Later starts must pass the same number or 0.
	Ledgers int
	// Bodies is the size of the payload cache in bytes. The default is 64 MiB, or 1/16 of the
	// memory limit if that is less.
	Bodies int64
	// AcceptLoss opens corrupt ledgers by dropping unreadable records. By default, Start fails and
	// reports the corruption.
	AcceptLoss bool
	// Slack is the number of bytes by which the log may exceed twice the size of its live data. The
	// default is ledger.DefaultSlack, or less on a small disk.
	Slack int64
	// Local is the NATS server if it runs in this process and is not clustered, and otherwise nil.
	Local lease.LocalServer
	// InMemory stores the log in memory, where it is lost when NATS stops. It takes effect only at
	// the service's first start.
	InMemory bool
}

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
		Service: serviceName, Mesh: o.Mesh, Instance: o.Instance, Version: o.Version, Logger: o.Logger,
		Ledgers: o.Ledgers, BodyCacheSize: o.Bodies, AcceptLoss: o.AcceptLoss, Slack: o.Slack, Local: o.Local, InMemory: o.InMemory,
		NewOwner:      func() *dlqShard { return newDLQShard(&s.host.Routers, s.admit, s.tracer) },
		ShardSubject:  protocol.SubjectDLQShard,
		Serve:         s.serve,
		Attach:        func(shard *shardhost.Shard[*dlqShard]) func(context.Context) { return s.tasks.attach(shard) },
		QueuesSubject: protocol.SubjectDLQQueues, ExecutionsSubject: protocol.SubjectDLQExecutions,
		Fill:  func(info *protocol.QueueInfo, idle int64) { info.Dead = idle },
		Gauge: "messages_dead",
	})
	if err != nil {
		return nil, err
	}
	s.host = host
	s.tasks = newTaskHost(host, map[string]task.Kind{
		protocol.TaskRedrive: deadLetterTasks{s}, protocol.TaskDiscard: deadLetterTasks{s}, protocol.TaskMove: moveTasks{s},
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
			mesh.Endpoint(m, "task-redrive", protocol.SubjectTaskRedrive, deadLetterTasks{s}.starter(protocol.TaskRedrive)),
			mesh.Endpoint(m, "task-discard", protocol.SubjectTaskDiscard, deadLetterTasks{s}.starter(protocol.TaskDiscard)),
			mesh.Endpoint(m, "task-move", protocol.SubjectTaskMove, moveTasks{s}.start),
			mesh.Endpoint(m, "list", protocol.SubjectDLQList, s.list),
			mesh.Endpoint(m, "show", protocol.SubjectDLQShow, s.show),
			mesh.Endpoint(m, "search", protocol.SubjectDLQSearch, s.searchDeadLetters),
			mesh.Endpoint(m, "causes", protocol.SubjectDLQCauses, s.causes),
			mesh.Endpoint(m, "redrive", protocol.SubjectDLQRedrive, func(ctx context.Context, q protocol.DLQOpRequest) (protocol.DLQOpReply, error) {
				return s.applyOp(ctx, redrive, q)
			}),
			mesh.Endpoint(m, "discard", protocol.SubjectDLQDiscard, func(ctx context.Context, q protocol.DLQOpRequest) (protocol.DLQOpReply, error) {
				return s.applyOp(ctx, discard, q)
			}),
			mesh.Endpoint(m, "edit", protocol.SubjectDLQEdit, s.edit),
			mesh.Endpoint(m, "import", protocol.SubjectDLQImport, s.importDeadLetters),
		)
	})
}

// serve subscribes to the requests for a shard that this instance owns.
func (s *Service) serve(shard *shardhost.Shard[*dlqShard]) ([]*mesh.Subscription, error) {
	var served shardhost.Subscriptions
	served.Add(shardhost.Serve(s.host, shard, sortKeysRPC))
	served.Add(shardhost.Serve(s.host, shard, readRPC))
	served.Add(shardhost.Serve(s.host, shard, searchRPC))
	served.Add(shardhost.Serve(s.host, shard, causesRPC))
	served.Add(shardhost.Serve(s.host, shard, applyRPC))
	served.Add(shardhost.Serve(s.host, shard, showRPC))
	served.Add(shardhost.Serve(s.host, shard, opRPC))
	served.Add(shardhost.Serve(s.host, shard, locateRPC))
	served.Add(shardhost.Serve(s.host, shard, editRPC))
	served.Add(shardhost.Serve(s.host, shard, storeRPC))
	served.Add(shardhost.Serve(s.host, shard, expireRPC))
	served.Add(shardhost.Serve(s.host, shard, existsRPC))
	served.Add(shardhost.Serve(s.host, shard, closeRPC))
	served.Add(shardhost.Serve(s.host, shard, progressRPC))
	served.Add(shardhost.Serve(s.host, shard, moveCountRPC))
	served.Add(shardhost.Serve(s.host, shard, s.moveRPC()))
	s.tasks.serve(shard, &served)
	return served.All, served.Err()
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
