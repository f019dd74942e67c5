package shard

import (
	"cmp"
	"log/slog"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/shard/lease"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/telemetry/latency"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/tracing"
	"github.com/waybill-mq/waybill/services/router/broker/builtin"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/ingress/publish"
	"github.com/waybill-mq/waybill/services/router/internal/remote/brokerpool"
	"github.com/waybill-mq/waybill/services/router/internal/shardenv"
	"github.com/waybill-mq/waybill/services/router/internal/staging/limits"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
)

// Env holds the dependencies that all shards of a router share.
type Env struct {
	Instance    string
	Inbox       string        // prefix of the reply subjects of asynchronous requests to services
	WorkerInbox workers.Inbox // receives the replies of workers
	Log         *slog.Logger
	Conn        *nats.Conn
	Clock       clock.Clock
	Tracer      *tracing.Tracer // nil if tracing is disabled
	Replier     *publish.Replier
	Latencies   *latency.Recorder
	Parser      publish.Parser
	Users       shardenv.Users

	Leases          *lease.Manager
	Builtin         *builtin.Broker
	Brokers         *brokerpool.Pool
	Depths          *brokerpool.DepthCache
	HandoverTargets *Targets
	Limits          *limits.Enforcer
	Loads           *ledger.LoadReporter
	StallThreshold  time.Duration // see stall.Detector
	SummaryBytes    int64         // for the summaries of the executions in all shards
	DepthSlots      chan struct{} // see execution.Services
	PayloadLimit    int           // of a publish, in bytes

	Workers      *workers.Cache
	Presence     *workers.Presence
	Settings     *workers.Settings
	Definitions  *workers.Definitions
	JobNamespace workers.JobNamespace

	Superseded *atomic.Uint64  // counts outcomes for messages that are no longer stored
	ShardTasks *sync.WaitGroup // goroutines that belong to open shards
}

// respond replies with err, or with an empty JSON object if err is nil.
func (s *Env) respond(reply string, err error) {
	if reply == "" {
		return
	}
	body := []byte("{}")
	if err != nil {
		body = protocol.MarshalErrorBody(protocol.AsError(err))
	}
	if err := s.Conn.Publish(reply, body); err != nil {
		s.Log.Debug("failed to send reply", "error", err)
	}
}

// PublishJSON publishes body as JSON without waiting. reply is the reply subject, or "" for none.
func (s *Env) PublishJSON(subject, reply string, body any) error {
	return shardenv.PublishJSON(s.Conn, subject, reply, body)
}

// ShardSpare returns one shard's part of the memory and storage that the quotas leave unused.
func (s *Env) ShardSpare() wire.Usage {
	unused, shards := s.Limits.Tracker.Unused(), int64(s.Leases.Total())
	return wire.Usage{Memory: unused.Memory / shards, Storage: unused.Storage / shards}
}

// ShardQuota returns the memory and storage that one shard may use.
func (s *Env) ShardQuota() wire.Usage {
	quota, shards := s.Limits.Tracker.Quotas(), int64(s.Leases.Total())
	return wire.Usage{Memory: quota.Memory / shards, Storage: quota.Storage / shards}
}

// RecentRoom implements shardenv.Quota. It is small, because a failover replays and a listing scans what stays in the ledger.
func (s *Env) RecentRoom() wire.Usage {
	const memoryDivisor, storageFactor, quotaDivisor = 4, 4, 32
	memory := max(1, s.SummaryBytes/memoryDivisor/int64(s.Leases.Total()))
	return wire.Usage{Memory: memory, Storage: min(storageFactor*memory, cmp.Or(s.ShardQuota().Storage/quotaDivisor, math.MaxInt64))}
}
