package router

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/ops/pause"
	"github.com/waybill-mq/waybill/internal/shard/lease"
	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/frame"
	"github.com/waybill-mq/waybill/services/router/internal/admin"
	"github.com/waybill-mq/waybill/services/router/internal/delivery/result"
	"github.com/waybill-mq/waybill/services/router/internal/execution"
	"github.com/waybill-mq/waybill/services/router/internal/execution/join"
	"github.com/waybill-mq/waybill/services/router/internal/ingress"
	"github.com/waybill-mq/waybill/services/router/internal/remote/brokerpool"
	"github.com/waybill-mq/waybill/services/router/internal/shard"
	"github.com/waybill-mq/waybill/services/router/internal/staging/limits"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
)

// replyKindOwner marks a reply to a liveness probe of a shard's owner, which the router handles
// itself. A service's reply subject has the form <inbox>.<kind>.<shard>. Replies that are passed to a
// shard append .<detail>.
const replyKindOwner = wire.VerbOwner

// host runs the shards that this router owns and connects them to incoming publishes and worker
// updates.
type host struct {
	version     string
	env         *shard.Env
	mesh        *mesh.Service
	view        *workers.View
	ingress     *ingress.Ingress
	reports     *admin.Reports
	storage     *limits.StorageMonitor
	loads       *ledger.LoadReporter
	ledger      ledger.Options // common to all shards
	memoryLimit int64

	// pause is the pause of the shards. It outlasts that of the mesh until the brokers are connected.
	pause     pause.State
	resumeErr atomic.Pointer[string] // why they are not connected yet

	// slots has one entry per shard of the mesh. It is nil until the shard count is known. The
	// first router that ever starts sets that count.
	slots atomic.Pointer[[]slot]
}

// slot is one shard of the mesh. It holds nil unless this router owns the shard.
type slot = atomic.Pointer[ownedShard]

// stop releases all shards and waits for their goroutines.
func (h *host) stop(ctx context.Context) error {
	err := h.env.Leases.Stop(ctx)
	h.env.ShardTasks.Wait()
	return err
}

// initSlots creates a slot for each shard of the mesh. Only the first call has an effect.
func (h *host) initSlots() {
	slots := make([]slot, h.env.Leases.Total())
	h.ingress.SetShards(shardmap.Names(serviceName, len(slots)))
	h.slots.CompareAndSwap(nil, &slots)
}

func (h *host) allSlots() []slot {
	if slots := h.slots.Load(); slots != nil {
		return *slots
	}
	return nil
}

func (h *host) ShardCount() int { return len(h.allSlots()) }

// owned iterates over the shards that this router owns.
func (h *host) owned(yield func(*ownedShard) bool) {
	slots := h.allSlots()
	for i := range slots {
		if sh := slots[i].Load(); sh != nil && !yield(sh) {
			return
		}
	}
}

// executions returns the executions of a shard, or nil unless this router owns it.
func (h *host) executions(index int) *execution.Table {
	if sh := h.allSlots()[index].Load(); sh != nil {
		return sh.Executions()
	}
	return nil
}

// joins returns the joins of a shard, or nil unless this router owns it.
func (h *host) joins(index int) *join.Table {
	if sh := h.allSlots()[index].Load(); sh != nil {
		return sh.Joins()
	}
	return nil
}

// finder returns the finder of a shard, or nil unless this router owns it.
func (h *host) finder(index int) *result.Finder {
	if sh := h.allSlots()[index].Load(); sh != nil {
		return sh.Finder()
	}
	return nil
}

// open opens a shard whose lease this router has acquired.
func (h *host) open(ctx context.Context, name string) (lease.Handle, error) {
	h.initSlots()
	index := slices.Index(shardmap.Names(serviceName, h.ShardCount()), name)
	if index < 0 {
		return nil, errors.New("unknown shard " + name)
	}
	h.storage.Prime(ctx)
	sh := &ownedShard{Handle: shard.NewHandle(h.env, name, index, h.ingress.Draining()), host: h}
	if err := sh.open(ctx, index); err != nil {
		return nil, err
	}
	owned := &h.allSlots()[index]
	owned.Store(sh)
	detachIngress := h.ingress.Attach(index, sh)
	sh.ApplyPlacement(h.env.Brokers.Current()) // the mapping of queues to brokers may have changed while the shard was opening
	h.view.Attach(index, sh)
	h.env.ShardTasks.Go(func() {
		<-sh.Done()
		detachIngress()
		owned.CompareAndSwap(sh, nil)
		h.view.Detach(index, sh)
		sh.drain(context.WithoutCancel(ctx), &sh.publishes, &sh.requests)
	})
	return sh, nil
}

func (h *host) applyPlacement(p *brokerpool.Placement) {
	for sh := range h.owned {
		sh.ApplyPlacement(p)
	}
}

// drain refuses further publishes and stops dispatching.
func (h *host) drain() {
	h.ingress.Drain()
	for sh := range h.owned {
		sh.Drain()
	}
}

// routeReply passes a reply, which may be "no responders", to the component that sent the request.
func (h *host) routeReply(m *nats.Msg) {
	kind, rest, _ := strings.Cut(m.Subject[len(h.env.Inbox)+1:], ".")
	sender, detail, _ := strings.Cut(rest, ".")
	if kind == replyKindOwner {
		h.ingress.HandleProbeReply(sender, m)
		return
	}
	for sh := range h.owned {
		if sh.Name() == sender {
			sh.HandleReply(kind, detail, m)
		}
	}
}

// routeWorkerReply passes a worker's reply to a probe or an in-flight request, which may be "no
// responders", to the component that sent the request.
func (h *host) routeWorkerReply(m *nats.Msg) {
	r, ok := h.env.WorkerInbox.Parse(m.Subject)
	if !ok {
		return
	}
	if r.Shard == "" {
		h.view.Presence.HandleProbeReply(r.Worker, m)
		return
	}
	for sh := range h.owned {
		if sh.Name() == r.Shard {
			sh.HandleReport(r, m)
		}
	}
}

// publishLoad publishes this router's load report.
func (h *host) publishLoad() {
	load := wire.Load{Service: serviceName, Instance: h.env.Instance, MemoryLimit: h.memoryLimit, Shards: map[string]wire.ShardLoad{}}
	for sh := range h.owned {
		load.Shards[sh.Name()] = wire.ShardLoad{Usage: sh.Usage(), Publishers: sh.LargestPublishers(), Runs: sh.LargestRuns()}
	}
	h.env.Limits.Tracker.ReportPublishers(load)
	if err := h.env.PublishJSON(wire.SubjectLoad, "", load); err != nil {
		h.env.Log.Debug("failed to publish load report", "error", err)
	}
}

// receiveLoad records the load report of another instance.
func (h *host) receiveLoad(m *nats.Msg) {
	var load wire.Load
	if json.Unmarshal(m.Data, &load) == nil && (load.Service != serviceName || load.Instance != h.env.Instance) {
		h.env.Limits.Tracker.Report(load)
	}
}

func (h *host) Shards() (all []admin.ReportShard) {
	for sh := range h.owned {
		all = append(all, sh)
	}
	return all
}

func (h *host) HeldShards(ctx context.Context) []admin.ReportShard {
	return lease.FilterHeld(ctx, h.env.Leases, h.Shards())
}

func (h *host) Outage() string { return h.env.Leases.Outage() }

func (h *host) AcceptsFrames() bool { return h.env.Conn.MaxPayload() >= frame.MaxPublishesSize }

func (h *host) ProcessStats() admin.ProcessStats {
	stats := admin.ProcessStats{Service: serviceName, Workers: len(h.view.Workers.All()), Superseded: h.env.Superseded.Load(), Refused: h.env.Replier.Refused()}
	for sh := range h.owned {
		messages, bytes := sh.Load()
		stats.Messages += messages
		stats.Bytes += bytes
	}
	return stats
}

// ready replies to a readiness request with the reasons, if any, why this router is not ready.
func (h *host) ready(context.Context, protocol.Empty) (wire.Ready, error) {
	_, notReady := h.env.Leases.Ready()
	if !h.view.Workers.Loaded() {
		notReady = append(notReady, "workers have not been loaded from the registry")
	}
	if !h.view.Definitions.Loaded() {
		notReady = append(notReady, "queue definitions have not been loaded from the registry")
	}
	if !h.env.HandoverTargets.Known() {
		notReady = append(notReady, "the retry and dlq services have not been started on this NATS")
	}
	return wire.Ready{
		Service: serviceName, Instance: h.env.Instance, Ready: len(notReady) == 0, NotReady: notReady,
		Warnings: h.warnings(), Version: h.version, ShardCoverage: h.env.Leases.Coverage(),
	}, nil
}
