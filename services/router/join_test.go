package router_test

import (
	"bytes"
	"cmp"
	"encoding/json"
	"math"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/frame"
	"github.com/waybill-mq/waybill/services/router"
)

// joinOf returns a join for the route "sum", whose members for the route "item" have the payloads 1 to n.
func joinOf(n int) []frame.FollowUp {
	all := []frame.FollowUp{{Route: "sum", Headers: nats.Header{clientwire.HeaderAfter: {"1"}}}}
	for i := range n {
		all = append(all, frame.FollowUp{Route: "item", Headers: nats.Header{clientwire.HeaderJoin: {"1"}}, Body: []byte(strconv.Itoa(i + 1))})
	}
	return all
}

// finish acknowledges m with a result and follow-ups.
func (p *fakeWorker) finish(m *nats.Msg, result []byte, followUps ...frame.FollowUp) {
	_, token, _ := clientwire.SplitOutcome(m.Reply)
	o := frame.Outcome{Token: token, Outcome: protocol.Acknowledged, Result: result, ResultSize: len(result)}
	for i := range followUps {
		o.FollowUps = frame.AppendFollowUp(o.FollowUps, &followUps[i])
	}
	p.f.check(p.nc.Publish(strings.TrimSuffix(m.Reply, token)+clientwire.OutcomeFrame, frame.AppendOutcome(nil, &o)))
}

// startSilentWorker starts a worker for a route that sends no in-flight reports, so no slow delivery is repeated.
func (f *fixture) startSilentWorker(route string) *fakeWorker {
	p := f.startWorker(queueOf(route), func(s *wire.Subscription) { s.Concurrency = 256 })
	p.setReport(nil)
	return p
}

// emitFromFirst emits follow-ups in the execution e1.
func (f *fixture) emitFromFirst(all []frame.FollowUp) {
	p := f.startWorker(queueOf("first"), nil)
	f.mustPublish("first")
	p.finish(p.next(), nil, all...)
}

// sumPage adds up one page of the results for m, which are numbers that may be padded with spaces.
func (f *fixture) sumPage(m *nats.Msg, cursor string) (sum int, next string) {
	q := clientwire.ResultsRequest{Join: m.Header.Get(clientwire.HeaderResults), Cursor: cursor}
	page, err := mesh.Request[clientwire.ResultsPage](f.timeoutContext(), f.nc, clientwire.SubjectExecutionResults+"e1", q)
	f.check(err)
	for _, r := range page.Results {
		n, err := strconv.Atoi(string(bytes.TrimSpace(r.Data)))
		f.check(err)
		sum += n
	}
	return sum, page.Next
}

func padded(number []byte, size int) []byte {
	return append(bytes.Repeat([]byte(" "), size-len(number)), number...)
}

func (f *fixture) quotaGauge(name string) float64 {
	stats, err := mesh.Request[wire.Stats](f.timeoutContext(), f.nc, wire.OpStats.Subject, protocol.Empty{})
	f.must(err)
	return stats.Gauges[name]
}

func TestJoin_PagesSurviveFailoverAndAreDeleted(t *testing.T) {
	t.Parallel()
	const n = 5000
	f := newFixture(t)
	first := f.startRouter("a", func(o *router.Options) { o.DrainTimeout = time.Millisecond })
	items, sums := f.startSilentWorker("item"), f.startSilentWorker("sum")
	f.emitFromFirst(joinOf(n))
	for i := range n {
		m := items.next()
		if i >= n-8 {
			m.Data = padded(m.Data, clientwire.MaxResultBytes)
		}
		items.finish(m, m.Data)
	}
	m := sums.next()
	total, cursor := f.sumPage(m, "")
	f.must(first.Stop(f.timeoutContext()))
	f.startRouter("b", nil)
	pages := 1
	for ; cursor != ""; pages++ {
		var sum int
		sum, cursor = f.sumPage(m, cursor)
		total += sum
	}
	if want := n * (n + 1) / 2; total != want || pages < 4 {
		t.Errorf("got the sum %d from %d pages, want %d from at least 4", total, pages, want)
	}
	before := f.quotaGauge("memory_quota_ratio")
	sums.finish(m, nil)
	f.await("the deletion of the results", func() bool { return f.quotaGauge("memory_quota_ratio") < before/50 })
	f.awaitSuccess(n + 2)
}

func TestJoin_OnlySmallResultsComeWithDelivery(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ members, size, wantDelivered int }{
		"small": {3, 1, 3}, "one is large": {1, 5000, 0}, "many": {65, 2, 0}, "larger than a frame": {10, 3000, 0},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newFixture(t)
			f.startRouter("a", nil)
			items, sums := f.startSilentWorker("item"), f.framedWorker(queueOf("sum"), nil)
			f.emitFromFirst(joinOf(c.members))
			for range c.members {
				m := items.next()
				items.finish(m, padded(m.Data, c.size))
			}
			m := sums.next()
			var page clientwire.ResultsPage
			f.must(json.Unmarshal([]byte(cmp.Or(m.Header.Get(clientwire.HeaderResultsPage), "{}")), &page))
			if len(page.Results) != c.wantDelivered || page.Next != "" {
				t.Errorf("got %d results and the cursor %q in the delivery, want only %d results", len(page.Results), page.Next, c.wantDelivered)
			}
			for i, r := range page.Results {
				if want := strconv.Itoa(i + 1); r.Route != "item" || string(r.Data) != want {
					t.Errorf("got the result %q of %s, want %s of item", r.Data, r.Route, want)
				}
			}
			if sum, _ := f.sumPage(m, ""); sum != c.members*(c.members+1)/2 {
				t.Errorf("got the sum %d from a request, want that of 1 to %d", sum, c.members)
			}
		})
	}
}

func TestJoin_ResultIsResentAfterFailover(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	first := f.startRouter("a", func(o *router.Options) { o.DrainTimeout = time.Millisecond })
	items := f.startSilentWorker("item")
	f.emitFromFirst(joinOf(1))
	m := items.next()
	f.must(first.Stop(f.timeoutContext()))
	_, token, _ := clientwire.SplitOutcome(m.Reply)
	items.setReport(&clientwire.InFlightReport{Completed: []clientwire.CompletedDelivery{{Token: token, Outcome: protocol.Acknowledged, FollowUps: true}}})
	items.subscribe(clientwire.WorkerSubject(items.record.ID, clientwire.VerbResend), func(*nats.Msg) { items.finish(m, []byte("7")) })
	f.must(items.nc.Flush())
	f.startRouter("b", nil)
	if sum, _ := f.sumPage(f.startSilentWorker("sum").next(), ""); sum != 7 {
		t.Errorf("got the sum %d, want 7", sum)
	}
}

func TestJoin_ResultAndFollowUpsAreStoredTogetherOrRejected(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.startRouter("a", nil)
	items := f.startSilentWorker("item")
	f.emitFromFirst(joinOf(2))
	largest := slices.Repeat([]frame.FollowUp{{Route: "next", Body: make([]byte, frame.MaxFollowUpsSize(math.MaxInt64)/4-256)}}, 4)
	items.finish(items.next(), padded(nil, clientwire.MaxResultBytes/2), largest...)
	items.finish(items.next(), padded(nil, clientwire.MaxResultBytes), largest...)
	f.await("the rejection", func() bool { return len(f.receivedBy("dlq")) == 1 })
	if j := f.status().Joins; len(j) != 1 || j[0].Results != 1 || j[0].Pending["next"] != 4 || j[0].Failed != 1 {
		t.Errorf("got %+v, want the result and 4 follow-ups of one member, and one failed member", j)
	}
}

// startRouterWithDisk starts a router whose disk has 1 MiB until the returned size is changed.
func (f *fixture) startRouterWithDisk() *atomic.Int64 {
	size := new(atomic.Int64)
	size.Store(1 << 20)
	f.startRouter("a", func(o *router.Options) {
		o.Space = func() (wire.DiskSpace, error) { return wire.DiskSpace{Free: size.Load(), Total: size.Load()}, nil }
	})
	return size
}

// fillQuotaWithResults acknowledges two items, and waits for the commit of their results.
func (f *fixture) fillQuotaWithResults(items *fakeWorker) {
	for range 2 {
		m := items.next()
		items.finish(m, padded(m.Data, 150<<10))
	}
	f.await("the results to be stored", func() bool { return f.quotaGauge("storage_quota_ratio") > 0.85 })
}

func TestJoin_FailsWhileItsResultsFillTheQuota(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	disk, items := f.startRouterWithDisk(), f.startSilentWorker("item")
	f.emitFromFirst(joinOf(3))
	f.fillQuotaWithResults(items)
	last := items.next()
	items.finish(last, padded(last.Data, 100))
	got := f.execution(wire.ExecutionRequest{Close: new(clientwire.Ending), WaitMs: testTimeout.Milliseconds()})
	if got.State != protocol.ExecutionFailed || got.Reason != protocol.EndQuota || got.FailedAttempts != 0 {
		t.Fatalf("got %+v, want a failure for the quota without a failed attempt", got)
	}
	disk.Store(1 << 30)
	sums := f.startSilentWorker("sum")
	m := sums.next()
	if sum, _ := f.sumPage(m, ""); sum != 6 {
		t.Errorf("got the sum %d, want 6", sum)
	}
	sums.finish(m, nil)
	f.awaitSuccess(5)
}

func TestJoin_OwnMessageFreesFullQuota(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.startRouterWithDisk()
	others, sums := f.startSilentWorker("other"), f.startSilentWorker("sum")
	f.emitFromFirst(append(joinOf(2), frame.FollowUp{Route: "other"}))
	f.fillQuotaWithResults(f.startSilentWorker("item"))
	next := frame.FollowUp{Route: "next", Body: make([]byte, 1000)}
	others.finish(others.next(), nil, frame.FollowUp{Route: "next", Headers: nats.Header{clientwire.HeaderAfter: {"1"}}})
	f.await("the acknowledgment to wait", func() bool {
		return strings.Contains(strings.Join(f.status().Warnings, " "), string(wire.StallFollowUpsRefused))
	})
	sums.finish(sums.next(), nil, next, next, next)
	f.startSilentWorker("next").acknowledgeAll()
	f.awaitSuccess(9)
}
