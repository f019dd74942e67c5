// Package relay publishes the rows of a PostgreSQL outbox table to a mesh.
//
// A relay locks a destination in a transaction, publishes its oldest rows in order, and deletes them. Any number of
// relays may share a table. See docs/design/publishing.md#transactional-outbox.
package relay

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/logthrottle"
)

const (
	// maxClaims limits the concurrent transactions. Failing destinations may use only half of them.
	maxClaims = 8
	// maxBatchRows limits the rows of one transaction, and thereby the rows that a crash leaves unrecorded.
	maxBatchRows = 512
	// batchDuration is the time after which a batch starts no further publish.
	batchDuration = time.Second
	// publishTimeout and claimTimeout count from the start of a transaction, so a relay that was frozen
	// sends nothing after it has lost its lock.
	publishTimeout = 10 * time.Second
	claimTimeout   = 20 * time.Second
	// stopGrace is how long a publish may continue during a shutdown.
	stopGrace = 3 * time.Second
	// minBackoff and maxBackoff bound the delay before a failed operation is repeated.
	minBackoff = 50 * time.Millisecond
	maxBackoff = 2 * time.Second
)

// store is the part of Table that a Relay uses.
type store interface {
	destinations(ctx context.Context) ([]string, error)
	listen(ctx context.Context, wake func(destination string)) error
	claim(ctx context.Context, destination string, limit int, publish func([]row) outcome) error
	claimStarts(ctx context.Context, destinations []string, start func(map[string]row) map[string]outcome) error
}

// publisher is the part of Mesh that a Relay uses.
type publisher interface {
	PublishMany(ctx context.Context, messages []client.Message) ([]client.Result, error)
	PublishChain(ctx context.Context, messages []client.Message) (stored int, err error)
	SendEncodedStart(ctx context.Context, execution string, request []byte) error
	CloseEncodedExecution(ctx context.Context, execution string, request []byte) (client.ExecutionStatus, error)
	ExecutionStatus(ctx context.Context, execution string) (client.ExecutionStatus, error)
	Err() error
	isConnected() bool
}

// outcome is the result of publishing a batch. Rows that it does not list stay unchanged.
type outcome struct {
	published []int64
	refused   map[int64]error
	failure   error // the temporary or unknown result that ended the batch
	isLast    bool  // the destination had no further row, which saves the transaction that would find none
}

// isEmpty reports whether no row has changed.
func (o *outcome) isEmpty() bool { return len(o.published)+len(o.refused) == 0 }

// Relay publishes the rows of one table, with one goroutine for each destination that has rows.
type Relay struct {
	table        store
	mesh         publisher
	pollInterval time.Duration
	log          *slog.Logger

	claims, retries *semaphore.Weighted
	goroutines      sync.WaitGroup
	starts          startBatches

	mu sync.Mutex
	// draining has an entry for each destination with a goroutine. It is true if a row may have been
	// committed since that goroutine last read the table.
	draining map[string]bool
}

// New returns a relay for a *Table and a *Mesh that is ready to Run. It searches the table every pollInterval, which
// must be positive, for rows that no notification has announced.
func New(table store, mesh publisher, pollInterval time.Duration, log *slog.Logger) *Relay {
	return &Relay{
		table: table, mesh: mesh, pollInterval: pollInterval, log: logthrottle.New(log), draining: map[string]bool{},
		claims: semaphore.NewWeighted(maxClaims), retries: semaphore.NewWeighted(maxClaims / 2),
	}
}

// Run publishes rows until ctx ends, and outlasts any outage of the database or the mesh. It returns once the
// running transactions have ended.
func (r *Relay) Run(ctx context.Context) {
	publishing, abort := context.WithCancel(context.WithoutCancel(ctx))
	defer abort()
	wake := func(destination string) {
		if r.markChanged(destination) {
			r.goroutines.Go(func() { r.drain(ctx, publishing, destination) })
		}
	}
	r.goroutines.Go(func() {
		for {
			err := r.table.listen(ctx, wake)
			if ctx.Err() == nil {
				r.log.Warn("failed to listen for new rows; retrying", "error", err)
			}
			if !sleep(ctx, maxBackoff) {
				return
			}
		}
	})
	for isRunning := true; isRunning; isRunning = sleep(ctx, r.pollInterval) {
		r.poll(ctx, wake)
	}
	defer time.AfterFunc(stopGrace, abort).Stop()
	r.goroutines.Wait()
}

func (r *Relay) poll(ctx context.Context, wake func(destination string)) {
	polling, cancel := context.WithTimeout(ctx, claimTimeout)
	defer cancel()
	destinations, err := r.table.destinations(polling)
	if err != nil && ctx.Err() == nil {
		r.log.Warn("failed to search for new rows; retrying", "error", err)
	}
	for _, destination := range destinations {
		wake(destination)
	}
}

// markChanged records that a destination may have new rows. It reports whether the caller must start its goroutine.
func (r *Relay) markChanged(destination string) (isNew bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	_, isDraining := r.draining[destination]
	r.draining[destination] = isDraining
	return !isDraining
}

// retire unregisters the goroutine of a destination. It returns false if the destination may have new rows.
func (r *Relay) retire(destination string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.draining[destination] {
		r.draining[destination] = false
		return false
	}
	delete(r.draining, destination)
	return true
}

// drain publishes the rows of a destination until none is left or ctx ends. publishing aborts a running publish.
func (r *Relay) drain(ctx, publishing context.Context, destination string) {
	var backoff time.Duration // 0 unless the last batch failed
	limit := maxBatchRows
	if strings.HasPrefix(destination, scope.JobsPrefix) {
		limit = 1 // if a worker defined the queue during a batch, the later rows would overtake the earlier ones
	}
	for sleep(ctx, backoff) {
		result, err := r.forward(ctx, publishing, destination, limit, backoff > 0)
		switch {
		case err != nil:
			limit = 1 // a retry is likely to fail again
			if backoff = min(max(2*backoff, minBackoff), maxBackoff); ctx.Err() == nil && !errors.Is(err, errInputPending) {
				r.log.Warn("failed to publish rows; retrying", "destination", destination, "error", err)
			}
		case (result.isEmpty() || result.isLast) && r.retire(destination):
			return
		case len(result.published) > 0:
			backoff, limit = 0, maxBatchRows
		default:
			backoff = 0
		}
	}
}

// forward publishes up to limit rows in one transaction.
func (r *Relay) forward(ctx, publishing context.Context, destination string, limit int, isRetry bool) (result outcome, err error) {
	execution, isStart := startedBy(destination)
	if isStart && !isRetry {
		return r.forwardStart(ctx, publishing, destination)
	}
	if isRetry {
		if err := r.retries.Acquire(ctx, 1); err != nil {
			return result, err
		}
		defer r.retries.Release(1)
	}
	err = r.withClaim(ctx, publishing, func(claiming, publishing context.Context) error {
		return r.table.claim(claiming, destination, limit, func(rows []row) outcome {
			starting, cancel := context.WithTimeout(ctx, batchDuration)
			defer cancel()
			switch closed, isClose := closedBy(destination); {
			case isClose:
				result = r.close(publishing, closed, &rows[0])
			case isStart: // an execution rarely has a second row
				result = r.start(publishing, execution, &rows[0])
			default:
				result = r.publish(starting, publishing, destination, rows)
			}
			return result
		})
	})
	return result, r.conclude(destination, result, err)
}

// withClaim calls transact once another transaction may run, with the contexts for that and for its publishes.
func (r *Relay) withClaim(ctx, publishing context.Context, transact func(claiming, publishing context.Context) error) error {
	if err := r.claims.Acquire(ctx, 1); err != nil {
		return err
	}
	defer r.claims.Release(1)
	if !r.mesh.isConnected() { // holding the lock would delay a relay that is connected
		return protocol.Errorf(protocol.CodeUnavailable, "not connected to the mesh")
	}
	publishing, cancel := context.WithTimeout(publishing, publishTimeout)
	defer cancel()
	claiming, cancel := context.WithTimeout(context.WithoutCancel(ctx), claimTimeout) // a shutdown still records the results
	defer cancel()
	return transact(claiming, publishing)
}

// conclude logs the refusals of a transaction that has returned err. It returns the reason to retry, or nil.
func (r *Relay) conclude(destination string, result outcome, err error) error {
	if err == nil {
		for id, refusal := range result.refused {
			r.log.Error("a row was refused and stays in the table", "destination", destination, "id", id, "error", refusal)
		}
	}
	return cmp.Or(err, result.failure)
}

// outcomeOfRequest returns the outcome of a start or a close, to which the mesh has replied with err.
func (r *Relay) outcomeOfRequest(request *row, err error) outcome {
	switch {
	case err == nil:
		return outcome{published: []int64{request.id}}
	case (isRefusal(err) || protocol.CodeOf(err) == protocol.CodeConflict) && r.mesh.Err() == nil:
		return outcome{refused: map[int64]error{request.id: err}}
	default:
		return outcome{failure: err}
	}
}

// publish publishes rows in order, until one has a temporary failure or starting ends. It skips the rows that
// follow a refused row of their group.
func (r *Relay) publish(starting, publishing context.Context, destination string, rows []row) outcome {
	result, blocked := r.publishChain(publishing, destination, rows), map[string]bool{}
	rows = rows[len(result.published):]
	refuse := func(refused *row, err error) {
		result.refused[refused.id], blocked[refused.group] = err, refused.group != ""
	}
	// An empty outcome would mean that the destination has no rows.
	for len(rows) > 0 && result.failure == nil && (starting.Err() == nil || result.isEmpty()) {
		// A refusal does not stop the later messages of a pipeline, so a pipeline has at most one row per group.
		var sent []*row
		var messages []client.Message
		for inPipeline := map[string]bool{}; len(rows) > 0 && !inPipeline[rows[0].group]; rows = rows[1:] {
			next := &rows[0]
			switch m, err := next.message(destination); {
			case blocked[next.group]:
			case err != nil:
				refuse(next, err)
			default:
				sent, messages, inPipeline[next.group] = append(sent, next), append(messages, m), next.group != ""
			}
		}
		replies, _ := r.mesh.PublishMany(publishing, messages) // each result has its own error
		r.resendOvertaken(publishing, sent, messages, replies)
		for i, reply := range replies {
			switch {
			case reply.Err == nil:
				result.published = append(result.published, sent[i].id)
			case isRefusal(reply.Err) && r.mesh.Err() == nil: // revoked credentials also return FORBIDDEN
				refuse(sent[i], reply.Err)
			default:
				result.failure = cmp.Or(result.failure, reply.Err)
			}
		}
	}
	return result
}

// sleep waits for d, and reports whether ctx is still active afterward.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
	return ctx.Err() == nil
}
