package relay

import (
	"context"
	"strings"
	"sync"

	"github.com/jackc/pgx/v5"

	"github.com/waybill-mq/waybill/pkg/client"
)

// maxStartsPerClaim keeps a transaction well below the 64 locks that PostgreSQL provides for each by default.
const maxStartsPerClaim = 32

const (
	lockDestinations = `SELECT name FROM unnest($1::text[]) name
WHERE pg_try_advisory_xact_lock('waybill_outbox'::regclass::oid::int, hashtext(name))`

	selectStarts = `SELECT name, id, payload, NOT EXISTS (SELECT FROM waybill_outbox WHERE destination = name AND error IS NULL AND id > sized.id OFFSET 0)
FROM (SELECT *, sum(octet_length(payload)) OVER (ORDER BY id) - octet_length(payload) AS bytes_before FROM unnest($1::text[]) name, LATERAL (
	SELECT id, payload FROM waybill_outbox WHERE destination = name AND error IS NULL ORDER BY id LIMIT 1 FOR UPDATE) locked) sized
WHERE bytes_before < $2`

	// deleteStarts has a redundant first condition, which selects the primary key whatever the statistics are.
	deleteStarts = `DELETE FROM waybill_outbox WHERE destination = ANY($1) AND (destination, id) IN (SELECT * FROM unnest($1::text[], $2::bigint[]))`
)

// startedBy returns the execution that the rows of a destination start, and reports whether they start one.
func startedBy(destination string) (execution string, isStart bool) {
	execution, isRequest := strings.CutPrefix(destination, client.OutboxStartPrefix)
	return execution, isRequest && !strings.HasSuffix(execution, client.OutboxCloseSuffix)
}

// claimStarts is like claim for the oldest row of each of several destinations, whose results it keeps apart. It leaves
// some out once their payloads reach maxBatchBytes.
func (t *Table) claimStarts(ctx context.Context, destinations []string, start func(map[string]row) map[string]outcome) error {
	return t.transact(ctx, func(tx pgx.Tx) error {
		found, _ := tx.Query(ctx, lockDestinations, destinations) // CollectRows returns the error
		locked, err := pgx.CollectRows(found, pgx.RowTo[string])
		if err != nil {
			return err
		}
		var destination string
		var r row
		rows := map[string]row{}
		found, _ = tx.Query(ctx, selectStarts, locked, maxBatchBytes)
		if _, err := pgx.ForEachRow(found, []any{&destination, &r.id, &r.payload, &r.isLast}, func() error {
			rows[destination] = r
			return nil
		}); err != nil || len(rows) == 0 {
			return err
		}
		return recordStarts(ctx, tx, start(rows))
	})
}

// recordStarts is like record for several destinations. One statement deletes all rows, because planning costs more than deleting.
func recordStarts(ctx context.Context, tx pgx.Tx, results map[string]outcome) error {
	var destinations []string
	var ids []int64
	batch := &pgx.Batch{}
	for destination, result := range results {
		for _, id := range result.published {
			destinations, ids = append(destinations, destination), append(ids, id)
		}
		queueRefusals(batch, destination, result)
	}
	batch.Queue(deleteStarts, destinations, ids)
	return tx.SendBatch(ctx, batch).Close()
}

// startBatch holds the destinations whose starts share a transaction. Each start has its own destination, so a
// transaction for each would limit their rate.
type startBatch struct {
	destinations []string

	done    chan struct{} // closed once the fields below are set
	results map[string]outcome
	isCut   bool // rows may have been left out for their size
	err     error
}

// startBatches forms batches from the destinations that wait for a transaction.
type startBatches struct {
	mu   sync.Mutex
	open *startBatch
}

// join adds a destination to a batch. If isFirst is set, the caller must seal the batch, and close its channel.
func (bs *startBatches) join(destination string) (_ *startBatch, isFirst bool) {
	bs.mu.Lock()
	defer bs.mu.Unlock()
	if isFirst = bs.open == nil || len(bs.open.destinations) == maxStartsPerClaim; isFirst {
		bs.open = &startBatch{done: make(chan struct{})}
	}
	bs.open.destinations = append(bs.open.destinations, destination)
	return bs.open, isFirst
}

// seal returns the destinations of b, which no other can join afterwards.
func (bs *startBatches) seal(b *startBatch) []string {
	bs.mu.Lock()
	defer bs.mu.Unlock()
	if bs.open == b {
		bs.open = nil
	}
	return b.destinations
}

// forwardStart is like forward for a start that has not failed before.
func (r *Relay) forwardStart(ctx, publishing context.Context, destination string) (outcome, error) {
	b, isFirst := r.starts.join(destination)
	if isFirst {
		b.err = r.withClaim(ctx, publishing, func(claiming, publishing context.Context) error {
			return r.table.claimStarts(claiming, r.starts.seal(b), func(rows map[string]row) map[string]outcome {
				b.results, b.isCut = r.startAll(publishing, rows)
				return b.results
			})
		})
		r.starts.seal(b)
		close(b.done)
	}
	<-b.done // the first destination's goroutine has the same contexts
	result, hasRow := b.results[destination]
	if b.isCut && !hasRow {
		r.markChanged(destination)
	}
	return result, r.conclude(destination, result, b.err)
}

// startAll sends the requests concurrently. It reports whether their size has reached maxBatchBytes.
func (r *Relay) startAll(ctx context.Context, rows map[string]row) (_ map[string]outcome, isFull bool) {
	var requests sync.WaitGroup
	var mu sync.Mutex
	results, size := make(map[string]outcome, len(rows)), 0
	for destination, request := range rows {
		size += len(request.payload)
		requests.Go(func() {
			execution, _ := startedBy(destination)
			result := r.start(ctx, execution, &request)
			result.isLast = request.isLast
			mu.Lock()
			defer mu.Unlock()
			results[destination] = result
		})
	}
	requests.Wait()
	return results, size >= maxBatchBytes
}

// start sends the start request in a row. Repeating it is harmless, because an equal request for the same id succeeds.
func (r *Relay) start(ctx context.Context, execution string, request *row) outcome {
	return r.outcomeOfRequest(request, r.mesh.SendEncodedStart(ctx, execution, request.payload))
}
