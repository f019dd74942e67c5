//go:build integration

package relay_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/x/testseed"
	"github.com/waybill-mq/waybill/test/harness"
)

const (
	transactions = 10000
	writers      = 20
)

// runs records the first run of each message by its group, and which messages were stored twice.
type runs struct {
	mu         sync.Mutex
	messageIDs map[int]string
	byGroup    map[string][]int
	duplicates []int
}

func (r *runs) handle(_ context.Context, d *client.Delivery) error {
	n, err := strconv.Atoi(string(d.Data))
	r.mu.Lock()
	defer r.mu.Unlock()
	switch r.messageIDs[n] {
	case "":
		r.messageIDs[n], r.byGroup[d.Group] = d.ID, append(r.byGroup[d.Group], n)
	case d.ID: // a redelivery
	default:
		r.duplicates = append(r.duplicates, n)
	}
	return err
}

// write runs transaction n, which adds an order and its message. Each writer has its own group, so the
// transactions of a group do not overlap. Those of different writers do, and commit out of the order of their ids.
func (s *site) write(n int, random *rand.Rand) error {
	errRollback := errors.New("roll back")
	writer := n % writers
	err := pgx.BeginFunc(s.t.Context(), s.db, func(tx pgx.Tx) error {
		_, err := client.PublishTx(s.t.Context(), tx.Exec, client.Queue("e", fmt.Sprint("r", writer%3)), []byte(strconv.Itoa(n)), client.MessageGroup(strconv.Itoa(writer)))
		if err != nil {
			return err
		}
		harness.Wait(s.t, time.Duration(random.ExpFloat64()*float64(20*time.Millisecond)))
		if _, err = tx.Exec(s.t.Context(), `INSERT INTO orders (n, row_id) VALUES ($1, currval('waybill_outbox_id_seq'))`, n); err == nil && random.IntN(5) == 0 {
			return errRollback
		}
		return err
	})
	if errors.Is(err, errRollback) {
		return nil
	}
	return err
}

func TestTransactions_CommittedRowsRunInOrderDespiteKills(t *testing.T) {
	s, seed := newSite(t), testseed.Seed(t)
	s.exec(`CREATE TABLE orders (n int PRIMARY KEY, row_id bigint, position serial)`)
	seen := &runs{messageIDs: map[int]string{}, byGroup: map[string][]int{}}
	worker := s.mesh.Connect()
	for i := range 3 {
		if _, err := worker.Work(t.Context(), "e", fmt.Sprint("r", i), seen.handle, client.FIFO()); err != nil {
			t.Fatal(err)
		}
	}
	relays := []*harness.Process{s.startRelay(), s.startRelay(), s.startRelay()}

	// The writers stay at most one step ahead of the faults, so that every fault happens under load.
	const steps = 20
	var done, allowed atomic.Int64
	var writing sync.WaitGroup
	t.Cleanup(writing.Wait)
	for writer := range writers {
		writing.Go(func() {
			random := rand.New(rand.NewPCG(seed, uint64(writer)))
			for n := writer; n < transactions && t.Context().Err() == nil; n += writers {
				for done.Load() >= allowed.Load() && t.Context().Err() == nil {
					harness.Wait(t, 10*time.Millisecond)
				}
				if s.write(n, random) != nil { // the database is down; the table orders shows whether n was committed
					harness.Wait(t, 100*time.Millisecond)
				}
				done.Add(1)
			}
		})
	}
	for step := range int64(steps) {
		allowed.Store((step + 1) * transactions / steps)
		harness.Await(t, "half of the step's transactions", func() bool { return done.Load() >= allowed.Load()-transactions/steps/2 })
		switch step % 10 {
		case 3, 8:
			s.mesh.Kill()
			s.mesh.Restart()
		case 5:
			s.postgres.Crash()
			s.postgres.Start()
		default:
			relays[step%3].Kill()
			relays[step%3] = s.startRelay()
		}
	}
	writing.Wait()
	s.awaitRows()
	s.mesh.AwaitIdle("e", harness.Timeout)
	s.checkRuns(seen)
}

// checkRuns compares the messages that have run with the committed orders.
func (s *site) checkRuns(seen *runs) {
	want, committed, overtaken := map[string][]int{}, 0, 0
	var n, rowID, highestID int
	rows, _ := s.db.Query(s.t.Context(), `SELECT n, row_id FROM orders ORDER BY position`)
	if _, err := pgx.ForEachRow(rows, []any{&n, &rowID}, func() error {
		group := strconv.Itoa(n % writers)
		want[group], committed = append(want[group], n), committed+1
		if highestID = max(highestID, rowID); rowID < highestID {
			overtaken++
		}
		return nil
	}); err != nil {
		s.t.Fatal(err)
	}
	s.t.Logf("%d of %d transactions committed, %d of them after a row with a higher id", committed, transactions, overtaken)
	if committed < transactions*6/10 || committed > transactions*9/10 || overtaken < committed/10 {
		s.t.Error("want 60% to 90% of the transactions committed, and a tenth of those out of order")
	}
	seen.mu.Lock()
	defer seen.mu.Unlock()
	if len(seen.messageIDs) != committed || len(seen.duplicates) > 0 {
		s.t.Errorf("got %d messages and second copies of %v, want %d and none", len(seen.messageIDs), seen.duplicates, committed)
	}
	for group, numbers := range want {
		if !slices.Equal(seen.byGroup[group], numbers) {
			s.t.Errorf("group %s: got the runs %v, want %v", group, seen.byGroup[group], numbers)
		}
	}
}
