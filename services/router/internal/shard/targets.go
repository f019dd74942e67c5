package shard

import (
	"context"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Targets holds the shard counts of the retry and DLQ services. Each count is fixed when its
// service first starts, which may be after the router does.
type Targets struct{ retry, dlq atomic.Int64 }

const (
	discoveryInterval = 250 * time.Millisecond
	readTimeout       = 5 * time.Second
)

// Known reports whether both shard counts are known.
func (t *Targets) Known() bool { return t.retry.Load() > 0 && t.dlq.Load() > 0 }

// Load reads the shard counts. They stay unknown unless both services have started once.
func (t *Targets) Load(ctx context.Context, js jetstream.JetStream) error {
	record, err := layout.Read(ctx, js.Conn())
	if protocol.CodeOf(err) == protocol.CodeNotFound {
		return nil
	}
	if err == nil && record.HasStarted("retry") && record.HasStarted("dlq") {
		t.retry.Store(int64(record.Services["retry"].Shards))
		t.dlq.Store(int64(record.Services["dlq"].Shards))
	}
	return err
}

// Discover polls until both shard counts are known. It returns false if ctx ends first.
func (t *Targets) Discover(ctx context.Context, js jetstream.JetStream) bool {
	for !t.Known() {
		readCtx, cancel := context.WithTimeout(ctx, readTimeout)
		_ = t.Load(readCtx, js) // repeated after a failure
		cancel()
		if !mesh.Sleep(ctx, discoveryInterval) {
			return false
		}
	}
	return true
}

// Of returns the retry and DLQ ledgers for a router shard, or empty strings if they are unknown.
// The mapping is fixed, so all dead letters of a queue are in one ledger.
func (t *Targets) Of(shard string) (retry, dlq string) {
	index, err := strconv.Atoi(shard[strings.LastIndexByte(shard, '-')+1:])
	if err != nil || !t.Known() {
		return "", ""
	}
	return shardmap.Name("retry", index%int(t.retry.Load())), shardmap.Name("dlq", index%int(t.dlq.Load()))
}

// countDelayed implements queue.CountDelayed.
func (sh *shard) countDelayed(ctx context.Context, q wire.DelayedCountRequest) (wire.DelayedCountReply, error) {
	retry, _ := sh.env.HandoverTargets.Of(sh.handle.name)
	if retry == "" {
		return wire.DelayedCountReply{}, protocol.Errorf(protocol.CodeUnavailable, "the router has not found the retry service yet")
	}
	return mesh.Query[wire.DelayedCountReply](ctx, sh.env.Conn, wire.OwnerSubject(retry, wire.VerbCountDelayed), q)
}
