package router

import (
	"encoding/json"
	"log/slog"
	"sync"
	"sync/atomic"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/lease"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/tracing"
	"github.com/waybill-mq/waybill/services/router/broker/builtin"
	"github.com/waybill-mq/waybill/services/router/internal/brokerpool"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/handover"
	"github.com/waybill-mq/waybill/services/router/internal/limits"
	"github.com/waybill-mq/waybill/services/router/internal/publish"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
)

// shardEnv holds the dependencies that all shards of a router share.
type shardEnv struct {
	instance string
	inbox    string // prefix of the reply subjects of asynchronous requests
	log      *slog.Logger
	conn     *nats.Conn
	clock    clock.Clock
	tracer   *tracing.Tracer // nil if tracing is disabled
	replier  *publish.Replier

	leases          *lease.Manager
	builtin         *builtin.Broker
	brokers         *brokerpool.Pool
	depths          *brokerpool.DepthCache
	handoverTargets *handover.Targets
	limits          *limits.Enforcer

	workers      *workers.Cache
	presence     *workers.Presence
	settings     *workers.Settings
	definitions  *workers.Definitions
	jobNamespace workers.JobNamespace

	superseded *atomic.Uint64  // counts outcomes for messages that are no longer stored
	shardTasks *sync.WaitGroup // goroutines that belong to open shards
}

// sendRequest publishes q as JSON without waiting. shardHandle.HandleReply receives any reply.
func (s *shardEnv) sendRequest(subject, reply string, q any) error {
	body, err := json.Marshal(q)
	if err != nil {
		return err
	}
	return s.conn.PublishRequest(subject, reply, body)
}

// respond replies with err, or with an empty JSON object if err is nil.
func (s *shardEnv) respond(reply string, err error) {
	if reply == "" {
		return
	}
	body := []byte("{}")
	if err != nil {
		body = protocol.MarshalErrorBody(protocol.AsError(err))
	}
	if err := s.conn.Publish(reply, body); err != nil {
		s.log.Debug("failed to send reply", "error", err)
	}
}
