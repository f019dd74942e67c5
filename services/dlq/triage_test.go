package dlq_test

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/ops/triage"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/shard/shardhost/shardhosttest"
	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/dlq"
)

// incident is a mesh whose dead letters have three causes and are spread over all shards.
type incident struct {
	*shardhosttest.Mesh

	t       *testing.T
	service *dlq.Service
	letters []shardhosttest.TestMessage
}

var incidentErrors = []string{"order %d: HTTP 503", "order %d: HTTP 503", "order %d: HTTP 429", "order %d: HTTP 503", "Invalid SKU %d"}

func causeOf(format string) string {
	return triage.CauseOf(protocol.ReasonFailed, fmt.Sprintf(format, 1), "").String()
}

func startIncident(t *testing.T, n int) *incident {
	t.Helper()
	in := &incident{Mesh: shardhosttest.Start(t), t: t, letters: newTestDeadLetters(n, 7)}
	in.StartRouter(4)
	in.service = start(t, in.Mesh, "one")
	meshtest.Eventually(t, "ready", func() bool {
		return request[wire.Ready](t, in.Mesh, wire.OpReady.Subject, protocol.Empty{}).Ready
	})
	for i := range in.letters {
		l := &in.letters[i]
		l.Meta.Error = fmt.Sprintf(incidentErrors[i%len(incidentErrors)], i)
		l.Message.Body = fmt.Appendf(nil, `{"n":%d}`, i)
		l.Message.Headers = map[string][]string{"X-Tenant": {fmt.Sprint("tenant-", i%3)}}
	}
	in.HandOver(in.letters...)
	return in
}

func (in *incident) causes(selector wire.DLQSelector) wire.DLQCausesReply {
	in.t.Helper()
	reply, err := triage.CollectCauses(meshtest.Context(in.t), wire.DLQCausesRequest{Selector: selector},
		func(ctx context.Context, q wire.DLQCausesRequest) (wire.DLQCausesReply, error) {
			return mesh.Request[wire.DLQCausesReply](ctx, in.Conn, wire.OpDLQCauses.Subject, q)
		})
	if err != nil {
		in.t.Fatal(err)
	}
	return reply
}

// search reads all pages and calls afterPage, if not nil, with each.
func (in *incident) search(q wire.DLQSearchRequest, afterPage func([]protocol.DeadLetter)) (all []protocol.DeadLetter) {
	in.t.Helper()
	for {
		page := request[wire.DLQSearchPage](in.t, in.Mesh, wire.OpDLQSearch.Subject, q)
		all = append(all, page.DeadLetters...)
		if afterPage != nil {
			afterPage(page.DeadLetters)
		}
		if q.After = page.Next; q.After == "" {
			return all
		}
	}
}

// apply runs all batches and returns their sum.
func (in *incident) apply(q wire.DLQApplyRequest) (sum wire.DLQApplyReply) {
	for {
		reply, err := in.service.Apply(meshtest.Context(in.t), q)
		if err != nil || reply.Count > int64(q.Limit) {
			in.t.Errorf("got %+v and %v, want at most %d dead letters", reply, err, q.Limit)
		}
		sum.Count += reply.Count
		if q.After = reply.Next; q.After == "" {
			return sum
		}
	}
}

// check compares search and causes with the dead letters for which selected returns true.
func (in *incident) check(name string, selector wire.DLQSelector, selected func(i int) bool) {
	in.t.Helper()
	var wantIDs, gotIDs []string
	var want triage.Causes
	for i, l := range in.letters {
		if selected(i) {
			wantIDs = append(wantIDs, l.Message.ID.String())
			want.Add(&protocol.DeadLetter{Cause: triage.CauseOf(l.Meta.Reason, l.Meta.Error, "").String(), Queue: l.Meta.Queue, Reason: l.Meta.Reason, Error: l.Meta.Error, LastFailure: time.Unix(0, l.Meta.LastFailure).UTC()})
		}
	}
	found := in.search(wire.DLQSearchRequest{Selector: selector, Limit: 97}, nil)
	if !slices.IsSortedFunc(found, func(a, b protocol.DeadLetter) int { return a.LastFailure.Compare(b.LastFailure) }) {
		in.t.Errorf("%s: the dead letters are not sorted by failure time", name)
	}
	for _, l := range found {
		gotIDs = append(gotIDs, l.MessageID)
	}
	slices.Sort(gotIDs)
	slices.Sort(wantIDs)
	if !slices.Equal(gotIDs, wantIDs) {
		in.t.Errorf("%s: got %d dead letters, want %d others", name, len(gotIDs), len(wantIDs))
	}
	if got, want := describeCauses(in.causes(selector)), describeCauses(want.Reply(triage.MaxCauses)); got != want {
		in.t.Errorf("%s: got the causes\n%s\nwant\n%s", name, got, want)
	}
}

func describeCauses(reply wire.DLQCausesReply) string {
	var text strings.Builder
	fmt.Fprintln(&text, reply.Total, reply.OmittedCauses)
	for _, c := range reply.Causes {
		fmt.Fprintln(&text, c.ID, c.Reason, c.Pattern, c.Count, c.FirstSeen, c.LastSeen, c.Queues, c.Sample.Cause, c.Sample.LastFailure)
	}
	return text.String()
}

func (in *incident) checkSelectors(exists func(i int) bool) {
	in.t.Helper()
	since, until := epoch.Add(100*time.Second), epoch.Add(103*time.Second)
	id := func(i int) string { return in.letters[i].Message.ID.String() }
	for name, test := range map[string]struct {
		selector wire.DLQSelector
		selected func(i int) bool
	}{
		"all":           {wire.DLQSelector{}, func(int) bool { return true }},
		"cause":         {wire.DLQSelector{Cause: causeOf(incidentErrors[2])}, func(i int) bool { return i%5 == 2 }},
		"unknown cause": {wire.DLQSelector{Cause: "0123456789ab"}, func(int) bool { return false }},
		"queue":         {wire.DLQSelector{Queue: queueOf(1)}, func(i int) bool { return i%7 == 1 }},
		"unknown queue": {wire.DLQSelector{Queue: queueOf(99)}, func(int) bool { return false }},
		"execution and cause": {
			wire.DLQSelector{Execution: "e3", Cause: causeOf(incidentErrors[4])}, func(i int) bool { return i%7 == 3 && i%5 == 4 },
		},
		"ids":           {wire.DLQSelector{MessageIDs: []string{id(5), id(6), id(5), id(12)}}, func(i int) bool { return i == 5 || i == 6 || i == 12 }},
		"ids and queue": {wire.DLQSelector{MessageIDs: []string{id(5), id(6)}, Queue: queueOf(6)}, func(i int) bool { return i == 6 }},
		"error":         {wire.DLQSelector{Error: "invalid sku"}, func(i int) bool { return i%5 == 4 }},
		"payload":       {wire.DLQSelector{Search: `:401}`}, func(i int) bool { return i == 401 }},
		"filter": {
			wire.DLQSelector{Filter: []byte(`{"input.n":{"$lt":90},"metadata.headers.x-tenant":{"$eq":"tenant-1"}}`)},
			func(i int) bool { return i < 90 && i%3 == 1 },
		},
		"time": {wire.DLQSelector{Since: since, Until: until}, func(i int) bool {
			return in.letters[i].Meta.LastFailure >= since.UnixNano() && in.letters[i].Meta.LastFailure < until.UnixNano()
		}},
	} {
		in.check(name, test.selector, func(i int) bool { return exists(i) && test.selected(i) })
	}
}

func TestTriage_MatchesSelectorsAfterRemovalAndRestart(t *testing.T) {
	t.Parallel()
	in := startIncident(t, 700)
	in.checkSelectors(func(int) bool { return true })

	discard := wire.DLQApplyRequest{Action: triage.Discard, Selector: wire.DLQSelector{Search: "tenant-0"}, Limit: 50}
	if got := in.apply(discard).Count; got != 234 {
		t.Errorf("discarded %d dead letters, want 234", got)
	}
	remains := func(i int) bool { return i%3 != 0 }
	in.checkSelectors(remains)

	stop(t, in.service)
	start(t, in.Mesh, "one")
	in.checkSelectors(remains)
}

func TestSearch_ContinuesWhileDeadLettersChange(t *testing.T) {
	t.Parallel()
	in := startIncident(t, 200)
	pages := 0
	found := in.search(wire.DLQSearchRequest{Limit: 30}, func(page []protocol.DeadLetter) {
		var ids []string
		for _, l := range page {
			ids = append(ids, l.MessageID)
		}
		in.apply(wire.DLQApplyRequest{Action: triage.Discard, Selector: wire.DLQSelector{MessageIDs: ids}, Limit: 100})
		pages++
		in.HandOver(newTestDeadLetter(queueOf(1), time.Duration(pages)*time.Hour))
	})
	if left := count(t, in.Mesh); len(found) != 200 || left != int64(pages) {
		t.Errorf("found %d dead letters and left %d, want 200 and the %d that arrived later", len(found), left, pages)
	}
}

// The subscribers of a topic can fail on the same message at the same time.
func TestSearch_PagesBetweenEqualFailures(t *testing.T) {
	t.Parallel()
	in := startIncident(t, 0)
	first := newTestDeadLetter("orders::@a", time.Second)
	second := first
	second.Meta.Queue = "orders::@b"
	in.HandOver(first, second)
	if got := in.search(wire.DLQSearchRequest{Selector: wire.DLQSelector{Topic: "orders"}, Limit: 1}, nil); len(got) != 2 || got[0].Queue == got[1].Queue {
		t.Errorf("got %+v, want one dead letter of each subscriber", got)
	}
}

func TestSearch_ReturnsExactBytesInBoundedPages(t *testing.T) {
	t.Parallel()
	in := startIncident(t, 0)
	var letters []shardhosttest.TestMessage
	for i, size := range []int{1 << 20, 0, 400 << 10, 400 << 10} {
		l := newTestDeadLetter(queueOf(i/3), time.Duration(i))
		l.Message.Body, l.Message.Headers = bytes.Repeat([]byte{0xff}, size), map[string][]string{"raw": {"\xfe"}}
		letters = append(letters, l)
	}
	in.HandOver(letters...)
	for _, unordered := range []bool{false, true} {
		found := in.search(wire.DLQSearchRequest{Full: true, Unordered: unordered}, func(page []protocol.DeadLetter) {
			size := 0
			for i := range page {
				size += triage.EncodedSize(&page[i])
			}
			if len(page) > 1 && size > triage.MaxPageBytes {
				t.Errorf("a page has %d bytes, want at most %d", size, triage.MaxPageBytes)
			}
		})
		slices.SortFunc(found, func(a, b protocol.DeadLetter) int { return a.LastFailure.Compare(b.LastFailure) })
		if !slices.EqualFunc(found, letters, func(got protocol.DeadLetter, want shardhosttest.TestMessage) bool {
			return bytes.Equal(got.Payload, want.Message.Body) && string(got.HeadersBase64["raw"][0]) == "\xfe"
		}) {
			t.Errorf("unordered=%v: the %d dead letters differ from the %d stored ones", unordered, len(found), len(letters))
		}
	}
}

func TestCauses_ReportsFrequentCauseAmongUniqueErrors(t *testing.T) {
	t.Parallel()
	in := startIncident(t, 0)
	const unique = 1100 // more than one step of a scan
	letters := newTestDeadLetters(unique+3, 1)
	for i := range letters[:unique] {
		letters[i].Meta.Error = "no user " + strings.Map(func(digit rune) rune { return digit - '0' + 'g' }, strconv.Itoa(i))
	}
	in.HandOver(letters...)
	for _, selector := range []wire.DLQSelector{{}, {Search: "body"}} {
		got := in.causes(selector)
		if got.Total != unique+3 || len(got.Causes) != triage.DefaultCauses || got.OmittedCauses == 0 || got.Causes[0].Count != 3 {
			t.Errorf("%+v: got %d dead letters, %d causes and %d omitted, want the cause with 3 dead letters first", selector, got.Total, len(got.Causes), got.OmittedCauses)
		}
	}
}

func TestApply_RedrivesEachDeadLetterOnce(t *testing.T) {
	t.Parallel()
	in := startIncident(t, 350)
	q := wire.DLQApplyRequest{Action: triage.Redrive, Selector: wire.DLQSelector{Cause: causeOf(incidentErrors[0])}, Limit: 16}
	var total atomic.Int64
	var overlapping sync.WaitGroup
	for range 3 {
		overlapping.Go(func() { total.Add(in.apply(q).Count) })
	}
	overlapping.Wait()
	if arrived := len(in.Await(210)); total.Load() != 210 || arrived != 210 {
		t.Errorf("redrove %d dead letters, of which %d arrived, want 210", total.Load(), arrived)
	}
	in.check("after the redrive", wire.DLQSelector{}, func(i int) bool { return i%5 == 2 || i%5 == 4 })
}

func TestApply_IgnoresLaterArrivals(t *testing.T) {
	t.Parallel()
	in := startIncident(t, 0)
	in.HandOver(newTestDeadLetter(queueOf(1), time.Second), newTestDeadLetter(queueOf(1), time.Hour))
	q := wire.DLQApplyRequest{Action: triage.Discard, Limit: 1}
	first, err := in.service.Apply(meshtest.Context(t), q)
	if err != nil {
		t.Fatal(err)
	}
	in.HandOver(newTestDeadLetter(queueOf(1), time.Minute))
	q.After = first.Next
	if got, left := first.Count+in.apply(q).Count, count(t, in.Mesh); got != 2 || left != 1 {
		t.Errorf("discarded %d dead letters and left %d, want 2 and 1", got, left)
	}
}

func TestSearch_RejectsInvalidRequests(t *testing.T) {
	t.Parallel()
	in := startIncident(t, 0)
	for _, test := range []struct {
		q    wire.DLQSearchRequest
		code protocol.Code
	}{
		{q: wire.DLQSearchRequest{Limit: 1001}},
		{q: wire.DLQSearchRequest{After: "nonsense"}},
		{q: wire.DLQSearchRequest{After: "eyJkbHEtMDAiOiJ4In0"}}, // {"dlq-00":"x"}
		{q: wire.DLQSearchRequest{Selector: wire.DLQSelector{Cause: "503"}}},
		{wire.DLQSearchRequest{Selector: wire.DLQSelector{Filter: []byte(`[]`)}}, protocol.CodeInvalidFilter},
	} {
		_, err := mesh.Request[wire.DLQSearchPage](meshtest.Context(t), in.Conn, wire.OpDLQSearch.Subject, test.q)
		if want := cmp.Or(test.code, protocol.CodeInvalidArgs); protocol.CodeOf(err) != want {
			t.Errorf("%+v: got %v, want %s", test.q, err, want)
		}
	}
}

func TestDiscard_SkipsUnavailableBrokerUnlessInTask(t *testing.T) {
	t.Parallel()
	in := startIncident(t, 5)
	for i, reply := range []wire.DLQApplyReply{{UnavailableBrokers: []string{"east is down"}}, {Count: 2}, {}, {Count: 3}} {
		meshtest.Reply(t, in.Conn, wire.SubjectRouterShard+shardmap.Name("router", i)+"."+shardhost.VerbDLQApply, reply)
	}
	_, err := mesh.Request[wire.DLQOpReply](meshtest.Context(t), in.Conn, wire.OpDLQDiscard.Subject, wire.DLQOpRequest{All: true})
	if protocol.CodeOf(err) != protocol.CodeUnavailable || !strings.Contains(err.Error(), " 10 dead letters") || !strings.Contains(err.Error(), "east is down") {
		t.Errorf("got %v, want UNAVAILABLE for east after 10 dead letters", err)
	}
	var discard wire.Task
	discard.Kind = triage.Discard
	got, err := in.service.Step(meshtest.Context(t), &discard)
	if protocol.CodeOf(err) != protocol.CodeUnavailable || got.Count != 0 || got.Next != "" || !got.Exact {
		t.Errorf("task: got %+v and %v, want UNAVAILABLE and no progress", got, err)
	}
}
