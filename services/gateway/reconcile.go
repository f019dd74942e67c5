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

// DefaultReconcile is how often the gateway reconciles by itself.
const DefaultReconcile = 5 * time.Minute

func (s *Service) reconciliation(api huma.API) {
	operation(api, huma.Operation{
		OperationID: "reconcile", Method: http.MethodGet, Path: "/system/reconcile", Tags: []string{tagMesh},
		Summary:     "Compare what the mesh has counted with what it holds",
		Description: "Every ledger looks at all its messages, twice. The status is 200 also if the books do not balance: `balanced` says so, and `gaps` where. `missing` counts messages lost from remote brokers, and `inconclusive` the queues that could not be verified. Confirming a new shortfall takes about 15 s.",
	}, func(ctx context.Context, _ *nothing) (*answer[admin.Reconciliation], error) {
		return answered(s.reconcile(ctx))
	})
	operation(api, huma.Operation{
		OperationID: "accept-loss", Method: http.MethodPost, Path: "/system/reconcile/accept-loss", Tags: []string{tagMesh},
		Summary:     "Accept the missing and unverified messages of remote queues",
		Description: "Missing messages are counted as `written_off` and no longer block the retirement of their broker.",
	}, func(ctx context.Context, in *acceptLossInput) (*answer[protocol.AcceptLossReply], error) {
		return answered(admin.AcceptLoss(ctx, s.nc, protocol.AcceptLossRequest{Queue: in.Queue, Actor: askedByHTTP}))
	})
}

type acceptLossInput struct {
	Queue string `query:"queue" doc:"A queue name from the reconciliation. The default is all queues."`
}

// reconcile reconciles, one at a time, and keeps the result for /metrics.
func (s *Service) reconcile(ctx context.Context) (admin.Reconciliation, error) {
	select {
	case s.books.one <- struct{}{}:
		defer func() { <-s.books.one }()
	case <-ctx.Done():
		return admin.Reconciliation{}, ctx.Err()
	}
	r, err := admin.Reconcile(ctx, s.nc)
	if err == nil {
		s.books.last.Store(&r)
	}
	return r, err
}

// books are the last reconciliation, and whether one is under way.
type books struct {
	one  chan struct{}
	last atomic.Pointer[admin.Reconciliation]
}

// reconcileAgain reconciles from time to time until ctx ends.
func (s *Service) reconcileAgain(ctx context.Context) {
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
		s.log.Warn("the books could not be compared", "error", err)
	case len(r.Gaps) > 0:
		s.log.Error("the books do not balance: waybill reconcile tells more", "gaps", len(r.Gaps)+r.MoreGaps,
			"where", r.Gaps[0].Where, "name", r.Gaps[0].Queue+r.Gaps[0].Route, "equation", r.Gaps[0].Equation)
	}
}

var (
	gapsDesc         = prometheus.NewDesc("waybill_reconcile_gaps", "Gaps between what was counted and what is held, at the last look.", nil, nil)
	unseenDesc       = prometheus.NewDesc("waybill_reconcile_unseen_ledgers", "Ledgers that could not be looked at, at the last look.", nil, nil)
	missingDesc      = prometheus.NewDesc("waybill_reconcile_missing_messages", "Messages missing from remote brokers at the last reconciliation.", nil, nil)
	inconclusiveDesc = prometheus.NewDesc("waybill_reconcile_inconclusive_queues", "Remote queues that the last reconciliation could not verify.", nil, nil)
	lookedDesc       = prometheus.NewDesc("waybill_reconcile_timestamp_seconds", "When the books were last compared.", nil, nil)
)

func (b *books) collect(out chan<- prometheus.Metric) {
	r := b.last.Load()
	if r == nil {
		return
	}
	out <- prometheus.MustNewConstMetric(gapsDesc, prometheus.GaugeValue, float64(len(r.Gaps)+r.MoreGaps))
	out <- prometheus.MustNewConstMetric(missingDesc, prometheus.GaugeValue, float64(r.Missing))
	out <- prometheus.MustNewConstMetric(inconclusiveDesc, prometheus.GaugeValue, float64(r.Inconclusive))
	out <- prometheus.MustNewConstMetric(unseenDesc, prometheus.GaugeValue, float64(len(r.Unseen)))
	out <- prometheus.MustNewConstMetric(lookedDesc, prometheus.GaugeValue, float64(r.At.UnixMilli())/1000)
}
