package diagnose

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

const (
	// The cached diagnostic targets are refreshed when workers change, and at least every
	// maxRefreshInterval. The pause between refreshes is at least minRefreshInterval and
	// refreshCostFactor times the duration of the last refresh.
	maxRefreshInterval = time.Minute
	minRefreshInterval = 5 * time.Second
	refreshCostFactor  = 20
	refreshTimeout     = 10 * time.Second
)

// maxConcurrentRuns limits parallel diagnostic runs. Further callers wait.
const maxConcurrentRuns = 4

// Monitor runs diagnostics for a long-running process. It caches the targets (the routes, named
// queues and topics to probe), so that it can still report them as failed while the subscriptions
// cannot be listed.
type Monitor struct {
	diagnose    func(context.Context) (*Report, error)
	listTargets func(context.Context) (*Report, error)

	slots          chan struct{}          // semaphore for runs
	lastReport     atomic.Pointer[Report] // last known targets
	targetsChanged chan struct{}          // signals that lastReport may be stale

	refreshed   bool // the last refresh succeeded
	refreshTook time.Duration
}

// NewMonitor returns a Monitor whose runs use o.
func NewMonitor(o Options) *Monitor {
	return &Monitor{
		diagnose:       func(ctx context.Context) (*Report, error) { return Run(ctx, o) },
		listTargets:    func(ctx context.Context) (*Report, error) { return listTargets(ctx, o.NC) },
		slots:          make(chan struct{}, maxConcurrentRuns),
		targetsChanged: make(chan struct{}, 1),
	}
}

// Invalidate schedules a refresh of the cached targets. It does not block.
func (m *Monitor) Invalidate() {
	select {
	case m.targetsChanged <- struct{}{}:
	default:
	}
}

// Refresh caches the diagnostic targets. It must not be called concurrently with Run.
func (m *Monitor) Refresh(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, refreshTimeout)
	defer cancel()
	started := time.Now()
	targets, err := m.listTargets(ctx)
	m.refreshed, m.refreshTook = err == nil, time.Since(started)
	if err == nil {
		m.lastReport.Store(targets)
	}
}

// Run refreshes the diagnostic targets after changes and failed refreshes, until ctx
// ends.
func (m *Monitor) Run(ctx context.Context) {
	for {
		mesh.Sleep(ctx, max(minRefreshInterval, refreshCostFactor*m.refreshTook))
		if m.refreshed {
			select {
			case <-m.targetsChanged:
			case <-time.After(maxRefreshInterval):
			case <-ctx.Done():
			}
		}
		if ctx.Err() != nil {
			return
		}
		m.Refresh(ctx)
	}
}

// Diagnose runs a diagnostic. If the subscriptions cannot be listed, it reports the last known
// targets as failed.
func (m *Monitor) Diagnose(ctx context.Context) (*Report, error) {
	select {
	case m.slots <- struct{}{}:
		defer func() { <-m.slots }()
	case <-ctx.Done():
		return nil, protocol.Errorf(protocol.CodeTimeout, "%d diagnostics are already running: try again when they finish", maxConcurrentRuns)
	}
	report, err := m.diagnose(ctx)
	if err == nil {
		m.lastReport.Store(report)
		return report, nil
	}
	if earlier := m.lastReport.Load(); earlier != nil {
		return unreachable(earlier, err), nil
	}
	return nil, err
}
