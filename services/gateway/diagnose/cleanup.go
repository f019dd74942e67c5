package diagnose

import (
	"context"
	"slices"
	"time"

	"github.com/nats-io/nats.go"
	"golang.org/x/sync/errgroup"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

const (
	// cleanupTimeout limits the cleanup. A later run removes any leftovers.
	cleanupTimeout = 20 * time.Second
	// cleanupConcurrency is the number of executions removed in parallel.
	cleanupConcurrency = 4
	// abandonedAge is the age after which a diagnostic run removes the temporary executions left by
	// an earlier run that was killed or could not reach a service.
	abandonedAge = 10 * time.Minute
)

// executionsToRemove returns the probes' temporary executions. It omits a probe that failed with
// UNAVAILABLE, because a cleanup request to its shard would fail too, unless the routers have just
// listed the probe's remote broker. A router accepts the cleanup during an outage of the broker.
func executionsToRemove(probes []*probe, remote []wire.BrokerInfo) map[string]bool {
	executions := map[string]bool{}
	for _, p := range probes {
		listed := slices.ContainsFunc(remote, func(b wire.BrokerInfo) bool { return b.Name == p.target.name })
		if p.execution != "" && (p.err == nil || p.err.Code != protocol.CodeUnavailable || listed) {
			executions[p.execution] = true
		}
	}
	return executions
}

// cleanup removes the given temporary executions and those of abandoned runs. Topic probes need no
// cleanup, because their subscriptions are not durable.
func (r *run) cleanup(ctx context.Context, executions map[string]bool) {
	ctx, cancel := context.WithTimeout(ctx, cleanupTimeout)
	defer cancel()
	addAbandoned(ctx, r.o.NC, executions)
	var group errgroup.Group
	group.SetLimit(cleanupConcurrency)
	for id := range executions {
		group.Go(func() error {
			if err := removeExecution(ctx, r.o.NC, id); err != nil {
				r.o.Logger.Warn("failed to remove diagnostic execution; a later run will retry", "execution", id, "error", err)
			}
			return nil
		})
	}
	_ = group.Wait() // failures were logged
}

// removeExecution cancels a diagnostic execution and waits for the deletion of its queues. It leaves no summary.
func removeExecution(ctx context.Context, nc *nats.Conn, id string) error {
	for {
		status, err := admin.CancelExecution(ctx, nc, id, clientwire.ExecutionCancelRequest{})
		if err != nil || !status.DeletionPending {
			return err
		}
	}
}

// addAbandoned adds to ids the executions of old runs that did not clean up.
func addAbandoned(ctx context.Context, nc *nats.Conn, ids map[string]bool) {
	// Errors are ignored: a later run finds the executions on routers that do not respond now.
	page, _ := admin.Executions(ctx, nc, wire.ExecutionsRequest{State: protocol.ExecutionOpen, After: scope.DiagnosisPrefix})
	for i := range page.Executions {
		id := page.Executions[i].Execution
		if at, ok := parseStartTime(id); ok && meshtime.Since(at) > abandonedAge {
			ids[id] = true
		}
	}
}
