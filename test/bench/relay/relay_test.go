//go:build integration

// Package relay_test measures `waybill relay` on PostgreSQL. Run it with `make bench-relay`.
package relay_test

import (
	"context"
	"flag"
	"fmt"
	"regexp"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sync/errgroup"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/harness"
)

var (
	rows   = flag.Int("rows", 25_000, "number of rows in each measurement of publishes")
	starts = flag.Int("starts", 7_000, "number of runs in each measurement of starts")
)

// callers is the number of concurrent direct starts, which is also the limit of a relay.
const callers = 256

const (
	insertMessages = `INSERT INTO waybill_outbox (destination, payload, message_group)
		SELECT '/queue/e/r', convert_to(repeat('x', 100), 'UTF8'), NULLIF($2, '') FROM generate_series(1, $1)`
	insertStarts = `INSERT INTO waybill_outbox (destination, payload) SELECT '/start/e' || n, '{"input": [{"route": "r"}]}' FROM generate_series(1, $1) n`
)

func TestMain(m *testing.M) { harness.Main(m) }

// BenchmarkRelay runs one round per iteration. Each round measures both sides of a comparison, each on a new mesh. The mesh and
// the database fsync every commit.
func BenchmarkRelay(b *testing.B) {
	b.Run("group", func(b *testing.B) {
		url := harness.StartPostgres(b).URL("postgres")
		compare(b, "group/s", "plain/s", func() (float64, float64) {
			return measureRelay(b, url, insertMessages, *rows, "g"), measureRelay(b, url, insertMessages, *rows, "")
		})
	})
	b.Run("starts", func(b *testing.B) {
		url := harness.StartPostgres(b).URL("postgres")
		compare(b, "relayed/s", "direct/s", func() (float64, float64) {
			return measureRelay(b, url, insertStarts, *starts), measureDirectStarts(b)
		})
	})
}

// compare reports the medians of two rates, with their units, and of their ratio.
func compare(b *testing.B, unit, baseUnit string, round func() (rate, base float64)) {
	var rates, bases, ratios []float64
	for b.Loop() {
		rate, base := round()
		rates, bases, ratios = append(rates, rate), append(bases, base), append(ratios, rate/base)
	}
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(harness.Median(rates), unit)
	b.ReportMetric(harness.Median(bases), baseUnit)
	b.ReportMetric(harness.Median(ratios), "ratio")
	b.Log(unit, harness.Summarize(rates), baseUnit, harness.Summarize(bases), "ratio", harness.Summarize(ratios))
}

// measureRelay inserts n rows in one transaction, and returns their rate from its commit until a relay has emptied the table.
func measureRelay(b *testing.B, url, insert string, n int, args ...any) float64 {
	ctx, m := b.Context(), harness.Start(b, "--sync", "always")
	defer m.Kill()
	db, err := pgx.Connect(ctx, url)
	must(b, err)
	defer func() { must(b, db.Close(context.WithoutCancel(ctx))) }()
	_, err = db.Exec(ctx, "DROP TABLE IF EXISTS waybill_outbox;"+m.Run("relay", "--print-schema").Stdout)
	must(b, err)
	relay := m.Spawn("relay", "--database", url)
	defer relay.Kill()
	relay.AwaitOutput(regexp.MustCompile("relay started"))

	tx, err := db.Begin(ctx)
	must(b, err)
	_, err = tx.Exec(ctx, insert, append([]any{n}, args...)...)
	must(b, err)
	began := time.Now()
	must(b, tx.Commit(ctx))
	harness.Await(b, "the table is empty", func() (isEmpty bool) {
		must(b, db.QueryRow(ctx, `SELECT max(destination) IS NULL FROM waybill_outbox`).Scan(&isEmpty))
		return isEmpty
	})
	return float64(n) / time.Since(began).Seconds()
}

func measureDirectStarts(b *testing.B) float64 {
	m := harness.Start(b, "--sync", "always")
	defer m.Kill()
	c, err := client.Connect(b.Context(), m.URL)
	must(b, err)
	defer func() { must(b, c.Close(context.WithoutCancel(b.Context()))) }()
	var calls errgroup.Group
	began := time.Now()
	for caller := range callers {
		calls.Go(func() error {
			for n := caller; n < *starts; n += callers {
				id := fmt.Sprint("e", n)
				if _, err := c.StartExecution(b.Context(), id, client.Start{Input: []client.Message{{To: client.Queue(id, "r")}}, MinimalStatus: true}); err != nil {
					return err
				}
			}
			return nil
		})
	}
	must(b, calls.Wait())
	return float64(*starts) / time.Since(began).Seconds()
}

func must(b *testing.B, err error) {
	b.Helper()
	if err != nil {
		b.Fatal(err)
	}
}
