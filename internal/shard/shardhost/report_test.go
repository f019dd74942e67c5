package shardhost_test

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

func wantEqual[T any](t *testing.T, what string, got, want T) {
	t.Helper()
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("%s (-want +got):\n%s", what, diff)
	}
}

func TestFirstBatch_ValidatesSelectors(t *testing.T) {
	const id = "019ce6d0-0000-7000-8000-000000000001"
	for target, want := range map[shardhost.Target]string{
		{All: true}:                 "known",
		{Execution: "e"}:            "known",
		{MessageID: id}:             "known",
		{MessageID: id, Queue: "q"}: "known",
		{MessageID: id, Topic: "t"}: "known",
		{MessageID: "malformed"}:    "unknown",
		{MessageID: "00000000-0000-0000-0000-000000000000"}: "unknown", // the zero ID would select all messages
		{}:                              "invalid",
		{MessageID: id, Execution: "e"}: "invalid",
		{MessageID: id, All: true}:      "invalid",
		{Queue: "q", Topic: "t"}:        "invalid",
	} {
		_, known, err := target.FirstBatch("discard", "", 1)
		got := map[bool]string{true: "known", false: "unknown"}[known]
		if protocol.CodeOf(err) == protocol.CodeInvalidArgs {
			got = "invalid"
		}
		wantEqual(t, fmt.Sprintf("%+v", target), got, want)
	}
	for actor, valid := range map[string]bool{strings.Repeat("a", 128): true, strings.Repeat("a", 129): false, "\xff": false} {
		_, _, err := shardhost.Target{All: true}.FirstBatch("discard", actor, 1)
		wantEqual(t, fmt.Sprintf("validity of actor %q", actor), err == nil, valid)
	}
}

func TestBatchTracker_RepliesOnceAfterLastCommit(t *testing.T) {
	for staged := range int64(3) {
		var got []shardhost.AdminBatchResult
		b := shardhost.BatchTracker{Result: shardhost.AdminBatchResult{Until: 9, More: true}, Reply: func(r shardhost.AdminBatchResult) { got = append(got, r) }}
		b.Stage(false)
		for range staged {
			b.Stage(true)
		}
		b.FinishStaging()
		for range staged {
			b.Committed()
		}
		wantEqual(t, "replies", got, []shardhost.AdminBatchResult{{Count: staged, Until: 9, More: true}})
	}
}

func TestQueueSelection_AppliesFilters(t *testing.T) {
	all := []string{"/queue/e1/a", "/queue/e10/a", "t::@g", "u::@g"}
	for _, c := range []struct {
		q    wire.QueuesRequest
		want []string
	}{
		{wire.QueuesRequest{}, all},
		{wire.QueuesRequest{After: all[0]}, all[1:]},
		{wire.QueuesRequest{Execution: "e1"}, all[:1]},
		{wire.QueuesRequest{Subscribers: true}, all[2:]},
		{wire.QueuesRequest{Topic: "u"}, all[3:]},
	} {
		got := slices.DeleteFunc(slices.Clone(all), func(queue string) bool { return !(&shardhost.QueueSelection{Request: c.q}).Wants(queue) })
		wantEqual(t, fmt.Sprintf("%+v", c.q), got, c.want)
	}
}

func TestCounts_FoldsExcessRoutes(t *testing.T) {
	var sum shardhost.Counts
	one := [ledger.NumCounters]uint64{ledger.Published: 1}
	for i := range wire.MaxStatsRoutes + 2 {
		sum.Add(&shardhost.Counts{All: one, Failovers: 2, Routes: map[string]*[ledger.NumCounters]uint64{strconv.Itoa(i): &one}})
	}
	const n = wire.MaxStatsRoutes + 2
	wantEqual(t, "totals", sum.ByName(), map[string]uint64{wire.CountPublished: n, wire.CountFailovers: 2 * n})
	wantEqual(t, "routes", len(sum.ByRoute()), wire.MaxStatsRoutes+1)
	wantEqual(t, "other routes", sum.ByRoute()[wire.OtherRoutes], map[string]uint64{wire.CountPublished: 2})
}

func TestNewAuditReply_ReportsBrokenEquations(t *testing.T) {
	type counters = [ledger.NumCounters]uint64
	redriven := ledger.QueueAudit{Counters: counters{ledger.Redriven: 1}}
	for name, c := range map[string]struct {
		shard string
		queue ledger.QueueAudit
		want  string
	}{
		"balanced":            {queue: ledger.QueueAudit{Counters: counters{ledger.Published: 3, ledger.Delivered: 2, ledger.Acknowledged: 1, ledger.Requeued: 1}, Owned: 2}},
		"lost message":        {queue: ledger.QueueAudit{Counters: counters{ledger.Published: 1}}, want: shardhost.EquationOwned},
		"message on a broker": {queue: ledger.QueueAudit{Counters: counters{ledger.Published: 1}, OnBroker: true}},
		"lost outcome":        {queue: ledger.QueueAudit{Counters: counters{ledger.Delivered: 1}}, want: shardhost.EquationDelivered},
		"lost redrive":        {"dlq-00", redriven, shardhost.EquationRedriven},
		"redrive on a broker": {"router-00", redriven, ""},
	} {
		var got []string
		for _, gap := range shardhost.NewAuditReply(c.shard, &ledger.Audit{Queues: []ledger.QueueAudit{c.queue}}).Gaps {
			got = append(got, gap.Equation)
		}
		wantEqual(t, name, strings.Join(got, "; "), c.want)
	}
}

func TestQueueSelection_PagesCoverEveryQueue(t *testing.T) {
	const queues, limit = 1000, 8
	name := func(i int) string { return fmt.Sprintf("/queue/run/%04d", i) }
	var listed int
	for r, more := (wire.QueuesRequest{Limit: limit}), true; more; r.After = name(listed - 1) {
		selection := shardhost.QueueSelection{Request: shardhost.ShardRequest(r)}
		for i := range queues {
			if shuffled := name(i * 387 % queues); selection.Wants(shuffled) {
				selection.Add(shuffled)
			}
		}
		var infos []wire.QueueInfo
		for _, queue := range selection.Names() {
			infos = append(infos, wire.QueueInfo{Queue: queue})
		}
		if len(infos) > limit+1 {
			t.Fatalf("got %d queues for a page of %d", len(infos), limit)
		}
		page := shardhost.PageOfQueues(infos, limit)
		for _, q := range page.Queues {
			if q.Queue != name(listed) {
				t.Fatalf("got %s, want %s", q.Queue, name(listed))
			}
			listed++
		}
		more = page.More
	}
	if listed != queues {
		t.Errorf("got %d queues, want %d", listed, queues)
	}
}
