//go:build integration

// Package incident_test measures the dead-letter tools on a mesh with many dead letters. Run it with
// `make bench-incident`.
package incident_test

import (
	"context"
	"flag"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/ops/triage"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

var deadLetters = flag.Int("dead-letters", 1_000_000, "number of dead letters in the large mesh")

const (
	baseline = 10_000 // dead letters in the small mesh
	routes   = 8
	mebibyte = 1 << 20
)

// errorFormats holds one error for each cause.
var errorFormats = []string{
	"charge order %s: HTTP 503 from 10.0.3.17:443", "charge order %s: HTTP 429 from 10.0.3.17:443",
	"order %s has no SKU", "store order %s: connection refused", "ship order %s: deadline exceeded after 1.5s",
}

func TestMain(m *testing.M) { harness.Main(m) }

// incident is a mesh whose dead letters are spread evenly over routes and causes.
type incident struct {
	*harness.Mesh

	admin *nats.Conn
	size  int
}

func startIncident(b *testing.B, size int) *incident {
	in := &incident{Mesh: harness.Start(b), size: size}
	in.connect(b)
	c := in.Connect()
	for route := range routes {
		harness.Work(b, c, fmt.Sprint("incident-", route), fmt.Sprint("r", route), func(_ context.Context, d *client.Delivery) error {
			return client.Reject(fmt.Errorf(errorFormats[d.Data[len(`{"cause":`)]-'0'], d.ID))
		}, client.Concurrency(128))
	}
	publisher, err := c.NewPublisher(client.MaxPending(4096), client.AckTimeout(harness.Timeout))
	check(b, err)
	const round = 50_000 // bounds the backlog, and the wait for it
	for i := 0; i < size; {
		for end := min(i+round, size); i < end; i++ {
			payload := fmt.Appendf(nil, `{"cause":%d,"order":%d,"note":%q}`, i%len(errorFormats), i, strings.Repeat("x", 220))
			check(b, publisher.PublishFunc(b.Context(), client.Message{To: client.Queue(fmt.Sprint("incident-", i%routes), fmt.Sprint("r", i%routes)), Data: payload},
				func(_ *client.Receipt, err error) {
					if err != nil {
						b.Error(err)
					}
				}))
		}
		check(b, publisher.Flush(b.Context()))
		harness.Await(b, "the dead letters", func() bool { return in.count(b, wire.DLQSelector{}) == int64(i) })
	}
	check(b, c.Close(b.Context()))
	return in
}

func (in *incident) connect(b *testing.B) {
	nc, err := nats.Connect(in.URL, nats.NoReconnect())
	check(b, err)
	b.Cleanup(nc.Close)
	in.admin = nc
}

func check(b *testing.B, err error) {
	b.Helper()
	if err != nil {
		b.Fatal(err)
	}
}

func (in *incident) count(b *testing.B, selector wire.DLQSelector) int64 {
	reply, err := admin.DeadLetterCauses(b.Context(), in.admin, wire.DLQCausesRequest{Selector: selector})
	check(b, err)
	return reply.Total
}

// BenchmarkIncident runs its measurements in order on the same mesh. One that removes dead letters
// must come last.
func BenchmarkIncident(b *testing.B) {
	small, large := startIncident(b, baseline), startIncident(b, *deadLetters)
	causes := func(b *testing.B, in *incident) { in.count(b, wire.DLQSelector{}) }
	firstPage := func(b *testing.B, in *incident) {
		cause := triage.CauseOf(protocol.ReasonRejected, fmt.Sprintf(errorFormats[1], "1"), "")
		page, err := admin.SearchDeadLetters(b.Context(), in.admin, wire.DLQSearchRequest{Selector: wire.DLQSelector{Cause: cause.String()}})
		if err != nil || len(page.DeadLetters) != triage.DefaultPage {
			b.Fatalf("got %d dead letters and %v, want a full page", len(page.DeadLetters), err)
		}
	}
	b.Run("causes", func(b *testing.B) { compare(b, small, large, causes) })
	b.Run("first-page", func(b *testing.B) { compare(b, small, large, firstPage) })
	b.Run("payload-search", func(b *testing.B) {
		large.stream(b, func() {
			if n := large.count(b, wire.DLQSelector{Search: fmt.Sprintf(`"order":%d,`, large.size-1)}); n != 1 {
				b.Fatalf("found %d dead letters, want 1", n)
			}
		})
	})
	b.Run("export", func(b *testing.B) {
		large.stream(b, func() {
			if n, err := admin.ExportDeadLetters(b.Context(), large.admin, wire.DLQSelector{}, io.Discard); err != nil || n != int64(large.size) {
				b.Fatalf("exported %d dead letters with the error %v, want %d", n, err, large.size)
			}
		})
	})
	small.Kill()
	small.Restart()
	small.connect(b)
	large.Kill()
	began := time.Now()
	large.Restart()
	large.connect(b)
	causes(b, large)
	recovery := time.Since(began)
	b.Run("causes-after-restart", func(b *testing.B) {
		compare(b, small, large, causes)
		b.ReportMetric(recovery.Seconds(), "s-restart")
	})
	b.Run("redrive", large.measureRedrives)
}

// compare reports the median time of request on both meshes, and their ratio. It alternates between
// the meshes, so that background load affects both alike.
func compare(b *testing.B, small, large *incident, request func(*testing.B, *incident)) {
	var times [2][]time.Duration
	for b.Loop() {
		for range 101 {
			for i, in := range []*incident{small, large} {
				began := time.Now()
				request(b, in)
				times[i] = append(times[i], time.Since(began))
			}
		}
	}
	medianMs := func(all []time.Duration) float64 {
		slices.Sort(all)
		return all[len(all)/2].Seconds() * 1000
	}
	ratio := medianMs(times[1]) / medianMs(times[0])
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(medianMs(times[0]), "ms-small")
	b.ReportMetric(medianMs(times[1]), "ms-large")
	b.ReportMetric(ratio, "ratio")
}

// stream reports the speed of an operation that reads every dead letter, the resident memory of the
// mesh before it, and the largest growth of that memory during it.
func (in *incident) stream(b *testing.B, operation func()) {
	before := in.Process().Memory().Now
	peak := before
	ctx, cancel := context.WithCancel(b.Context())
	var sampling sync.WaitGroup
	sampling.Go(func() {
		for mesh.Sleep(ctx, 20*time.Millisecond) {
			peak = max(peak, in.Process().Memory().Now)
		}
	})
	b.Cleanup(sampling.Wait)
	for b.Loop() {
		operation()
	}
	cancel()
	sampling.Wait()
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(float64(in.size*b.N)/b.Elapsed().Seconds(), "dead-letters/s")
	b.ReportMetric(float64(before)/mebibyte, "MiB-before")
	b.ReportMetric(float64(peak-before)/mebibyte, "MiB-growth")
}
