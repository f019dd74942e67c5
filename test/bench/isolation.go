package main

import (
	"context"
	"errors"
	"strconv"
	"time"

	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/services/router"
)

const (
	cancelAloneRow  = "cancel of one message, empty mesh"
	cancelBesideRow = "cancel of one message beside the backlog"
	idleDelayRow    = "longest publish, undisturbed"
	routesDelayRow  = "longest publish while the most routes are inspected and cancelled"
	backlogDelayRow = "longest publish while the backlog is inspected and cancelled"

	// isolationRequests is the number of small runs that are cancelled, and of status requests for a large run.
	isolationRequests = 21
)

var isolationRows = []row{{cancelAloneRow, "ms"}, {cancelBesideRow, "ms"}, {idleDelayRow, "ms"}, {routesDelayRow, "ms"}, {backlogDelayRow, "ms"}}

// isolation measures how much large runs delay the other runs of their shard.
func isolation(ctx context.Context, m *measurement, mesh *meshBroker) ([]float64, error) {
	n, s := &neighbors{mesh: mesh}, &m.settings
	alone, err := n.cancelSmallRuns(ctx)
	if err != nil {
		return nil, err
	}
	idleDelay, err := n.longestPublish(ctx, func() error { return sleep(ctx, s.Publish) })
	if err != nil {
		return nil, err
	}
	routes := min(s.ManyQueues, router.DefaultExecutionRoutes)
	wide, err := n.newRun(ctx, routes, routes)
	if err != nil {
		return nil, err
	}
	routesDelay, err := n.longestPublish(ctx, func() error { return n.inspectAndCancel(ctx, wide) })
	if err != nil {
		return nil, err
	}
	deep, err := n.newRun(ctx, 1, s.NeighborBacklog)
	if err != nil {
		return nil, err
	}
	beside, err := n.cancelSmallRuns(ctx)
	if err != nil {
		return nil, err
	}
	var backlogDelay float64
	_, err = m.timed(ctx, func() (_ int, err error) {
		backlogDelay, err = n.longestPublish(ctx, func() error { return n.inspectAndCancel(ctx, deep) })
		return s.NeighborBacklog, err
	})
	return []float64{alone, beside, idleDelay, routesDelay, backlogDelay}, err
}

// neighbors creates runs that share one router shard.
type neighbors struct {
	mesh   *meshBroker
	lastID int
}

func (n *neighbors) newID() string {
	for {
		n.lastID++
		id := "neighbor" + strconv.Itoa(n.lastID)
		if shardmap.ExecutionIndex(id, spreadExecutions) == 0 && shardmap.ExecutionIndex(id, layout.ClusterShards) == 0 {
			return id
		}
	}
}

// newRun stores messages in the routes of a new run, and returns its id.
func (n *neighbors) newRun(ctx context.Context, routes, messages int) (string, error) {
	id, payload := n.newID(), make([]byte, 16)
	n.mesh.destinations = make([]client.Destination, routes)
	for i := range routes {
		n.mesh.destinations[i] = client.Queue(id, route(i))
	}
	for i := range messages {
		if err := n.mesh.publish(ctx, i%routes, payload); err != nil {
			return "", err
		}
	}
	return id, n.mesh.flush(ctx)
}

// cancelSmallRuns returns the median milliseconds of cancelling a run with one message.
func (n *neighbors) cancelSmallRuns(ctx context.Context) (float64, error) {
	var took []float64
	for range isolationRequests {
		id, err := n.newRun(ctx, 1, 1)
		if err != nil {
			return 0, err
		}
		began := time.Now()
		if err := n.cancel(ctx, id); err != nil {
			return 0, err
		}
		took = append(took, 1000*time.Since(began).Seconds())
	}
	return median(took), nil
}

func (n *neighbors) inspectAndCancel(ctx context.Context, id string) error {
	for range isolationRequests {
		if _, err := n.mesh.producer.ExecutionStatus(ctx, id); err != nil {
			return err
		}
	}
	return n.cancel(ctx, id)
}

// cancel returns once the run's messages and queues are deleted.
func (n *neighbors) cancel(ctx context.Context, id string) error {
	return poll(ctx, pollInterval, func() (bool, error) {
		status, err := n.mesh.producer.CancelExecution(ctx, id)
		return !status.DeletionPending, err
	})
}

// longestPublish returns the milliseconds of the slowest of the blocking publishes that a new run sends during disturb.
func (n *neighbors) longestPublish(ctx context.Context, disturb func() error) (float64, error) {
	id, disturbed := n.newID(), make(chan error, 1)
	go func() { disturbed <- disturb() }()
	var longest time.Duration
	var err error
	for err == nil && (longest == 0 || len(disturbed) == 0) {
		began := time.Now()
		_, err = n.mesh.producer.Publish(ctx, client.Queue(id, route(0)), nil)
		longest = max(longest, time.Since(began))
	}
	return 1000 * longest.Seconds(), errors.Join(err, <-disturbed, n.cancel(ctx, id))
}
