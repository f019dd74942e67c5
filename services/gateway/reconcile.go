package gateway

import (
	"context"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/danielgtaylor/huma/v2"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/waybill-mq/waybill/internal/admin"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// DefaultReconcile is the default interval between background reconciliations.
const DefaultReconcile = 5 * time.Minute

func (s *Service) registerReconcile(api huma.API) {
	addOperation(api, huma.Operation{
		OperationID: "reconcile", Method: http.MethodGet, Path: "/system/reconcile", Tags: []string{tagMesh},
		Summary:     "Compare the mesh's counters with its stored messages",
		Description: "Every shard scans all its messages twice. The status is 200 even if there are mismatches: check `balanced`, and `gaps` for their locations. `missing` counts messages lost from remote brokers, and `inconclusive` the queues that could not be verified. Confirming a new shortfall takes about 15 s.",
	}, func(ctx context.Context, _ *empty) (*response[admin.Reconciliation], error) {
		return respond(s.reconcile(ctx))
	})
	addOperation(api, huma.Operation{
		OperationID: "accept-loss", Method: http.MethodPost, Path: "/system/reconcile/accept-loss", Tags: []string{tagMesh},
		Summary:     "Accept the missing and unverified messages of remote queues",
		Description: "Missing messages are counted as `written_off` and no longer block the retirement of their broker.",
	}, func(ctx context.Context, in *acceptLossInput) (*response[protocol.AcceptLossReply], error) {
		return respond(s.admin.AcceptLoss(ctx, protocol.AcceptLossRequest{Queue: in.Queue, Actor: actorHTTP}))
	})
}

type acceptLossInput struct {
	Queue string `query:"queue" doc:"A queue name from the reconciliation. The default is all queues."`
}

// reconcile runs a reconciliation and caches the result for /metrics. Concurrent calls run one at a
// time.
func (s *Service) reconcile(ctx context.Context) (admin.Reconciliation, error) {
	select {
	case s.reconciled.running <- struct{}{}:
		defer func() { <-s.reconciled.running }()
	case <-ctx.Done():
		return admin.Reconciliation{}, ctx.Err()
	}
	r, err := s.admin.Reconcile(ctx)
	if err == nil {
		s.reconciled.last.Store(&r)
	}
	return r, err
}

// reconcileCache holds the last reconciliation and a semaphore that serializes runs.
type reconcileCache struct {
	running chan struct{}
	last    atomic.Pointer[admin.Reconciliation]
}

// reconcileLoop reconciles periodically until ctx ends.
func (s *Service) reconcileLoop(ctx context.Context) {
	t := time.NewTicker(s.o.Reconcile)
	defer t.Stop()
	for {
		select {
		case <-t.C:
		case <-ctx.Done():
			return
		}
		s.reconcileNow(ctx)
	}
}

func (s *Service) reconcileNow(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, operationTimeout)
	defer cancel()
	r, err := s.reconcile(ctx)
	switch {
	case err != nil:
		s.log.Warn("reconciliation failed", "error", err)
	case len(r.Gaps) > 0:
		s.log.Error("reconciliation found mismatches; run waybill reconcile for details", "gaps", len(r.Gaps)+r.MoreGaps,
			"location", r.Gaps[0].Location, "name", r.Gaps[0].Queue+r.Gaps[0].Route, "equation", r.Gaps[0].Equation)
	}
}

var (
	gapsDesc         = prometheus.NewDesc("waybill_reconcile_gaps", "Mismatches between counters and stored messages at the last reconciliation.", nil, nil)
	uncheckedDesc    = prometheus.NewDesc("waybill_reconcile_unchecked_shards", "Shards that the last reconciliation could not check.", nil, nil)
	missingDesc      = prometheus.NewDesc("waybill_reconcile_missing_messages", "Messages missing from remote brokers at the last reconciliation.", nil, nil)
	inconclusiveDesc = prometheus.NewDesc("waybill_reconcile_inconclusive_queues", "Remote queues that the last reconciliation could not verify.", nil, nil)
	timestampDesc    = prometheus.NewDesc("waybill_reconcile_timestamp_seconds", "Unix time of the last reconciliation.", nil, nil)
)

func (b *reconcileCache) collect(out chan<- prometheus.Metric) {
	r := b.last.Load()
	if r == nil {
		return
	}
	out <- prometheus.MustNewConstMetric(gapsDesc, prometheus.GaugeValue, float64(len(r.Gaps)+r.MoreGaps))
	out <- prometheus.MustNewConstMetric(missingDesc, prometheus.GaugeValue, float64(r.Missing))
	out <- prometheus.MustNewConstMetric(inconclusiveDesc, prometheus.GaugeValue, float64(r.Inconclusive))
	out <- prometheus.MustNewConstMetric(uncheckedDesc, prometheus.GaugeValue, float64(len(r.Unchecked)))
	out <- prometheus.MustNewConstMetric(timestampDesc, prometheus.GaugeValue, float64(r.At.UnixMilli())/1000)
}
