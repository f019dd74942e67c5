package metrics

import (
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/waybill-mq/waybill/internal/ops/admin"
)

// reconcileTimeout limits one background reconciliation.
const reconcileTimeout = 30 * time.Second

// Reconciler runs reconciliations one at a time and keeps the last result for the Collector. A
// reconciliation compares the message counters with the stored messages to detect loss.
type Reconciler struct {
	reconcile func(context.Context) (admin.Reconciliation, error)
	log       *slog.Logger
	running   chan struct{} // semaphore
	last      atomic.Pointer[admin.Reconciliation]
}

// NewReconciler returns a Reconciler that calls reconcile, normally admin.Client.Reconcile.
func NewReconciler(reconcile func(context.Context) (admin.Reconciliation, error), log *slog.Logger) *Reconciler {
	return &Reconciler{reconcile: reconcile, log: log, running: make(chan struct{}, 1)}
}

// Reconcile runs a reconciliation and caches the result for /metrics. Concurrent calls run one at a
// time.
func (c *Reconciler) Reconcile(ctx context.Context) (admin.Reconciliation, error) {
	select {
	case c.running <- struct{}{}:
		defer func() { <-c.running }()
	case <-ctx.Done():
		return admin.Reconciliation{}, ctx.Err()
	}
	r, err := c.reconcile(ctx)
	if err == nil {
		c.last.Store(&r)
	}
	return r, err
}

// Run reconciles once per interval until ctx ends.
func (c *Reconciler) Run(ctx context.Context, interval time.Duration) {
	t := time.NewTicker(interval)
	defer t.Stop()
	for {
		select {
		case <-t.C:
		case <-ctx.Done():
			return
		}
		c.reconcileNow(ctx)
	}
}

func (c *Reconciler) reconcileNow(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, reconcileTimeout)
	defer cancel()
	r, err := c.Reconcile(ctx)
	switch {
	case err != nil:
		c.log.Warn("reconciliation failed", "error", err)
	case len(r.Gaps) > 0:
		c.log.Error("reconciliation found mismatches; run waybill mesh reconcile for details", "gaps", len(r.Gaps)+r.MoreGaps,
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

func (c *Reconciler) collect(out chan<- prometheus.Metric) {
	r := c.last.Load()
	if r == nil {
		return
	}
	out <- prometheus.MustNewConstMetric(gapsDesc, prometheus.GaugeValue, float64(len(r.Gaps)+r.MoreGaps))
	out <- prometheus.MustNewConstMetric(missingDesc, prometheus.GaugeValue, float64(r.Missing))
	out <- prometheus.MustNewConstMetric(inconclusiveDesc, prometheus.GaugeValue, float64(r.Inconclusive))
	out <- prometheus.MustNewConstMetric(uncheckedDesc, prometheus.GaugeValue, float64(len(r.Unchecked)))
	out <- prometheus.MustNewConstMetric(timestampDesc, prometheus.GaugeValue, float64(r.At.UnixMilli())/1000)
}
