package execution

import (
	"encoding/json"
	"reflect"
	"testing"

	"github.com/waybill-mq/waybill/internal/storage/history"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

func TestBrief_KeepsWhatAListingShows(t *testing.T) {
	const trace = "0af7651916cd43dd8448eb211c80319c"
	totals := map[string][4]int64{"": {300, 298, 5, 1}}
	for name, want := range map[string]wire.ExecutionRecord{
		"plain": {State: protocol.ExecutionSucceeded, Started: 1000, Closed: 1000, Ended: 1500, Summary: totals, StartDigest: "-"},
		"with options": {
			State: protocol.ExecutionSucceeded, Started: 1000, Closed: 1200, Ended: 1500, Summary: totals, User: "till", TraceID: trace, Deadline: 9000,
			HasFinal: true, FinalRoute: "shop.sum", RetentionMs: 60_000, RerunOf: "first", UntakenSignals: protocol.SignalCounts{"go": 2},
		},
		"cancelled after a failure": {
			State: protocol.ExecutionCancelled, Started: 1000, Closed: 1000, Ended: 1400, Summary: totals, Abandoned: true,
			Reason: protocol.EndRequested, Cause: "a client requested it", ItemCounts: map[string][2]int64{"": {1, 0}},
		},
	} {
		full := want
		full.Summary = map[string][4]int64{"": totals[""], "shop.charge": totals[""]}
		full.Edges, full.Timings = [][2]string{{"shop.charge", "shop.sum"}}, map[string]*wire.RouteTiming{"shop.charge": {Micros: 7}}
		record, err := json.Marshal(&full)
		if err != nil {
			t.Fatal(err)
		}
		item := &history.Item{Key: "a", State: stateNumber(want.State), Started: 1000, Ended: 1500}
		item.Brief = briefOf(record, &item.Entry, true)
		if got := fromBrief(item); got == nil || !reflect.DeepEqual(got.ExecutionRecord, want) {
			t.Errorf("%s: got %+v, want %+v", name, got, want)
		}
		if item.Brief = briefOf(record, &item.Entry, false); (fromBrief(item) == nil) != (want.HasFinal || want.StartDigest != "") {
			t.Errorf("%s: got the brief %q without an input, want one only if the execution never had it", name, item.Brief)
		}
	}
}
