package execution

import (
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"maps"

	"github.com/waybill-mq/waybill/internal/storage/history"
)

// The history.Brief of an execution has the fields of its record that a listing shows. Brief.Own has varints for the times of
// its close and its end and for its total counts, and then the bytes of its trace id. Brief.Shared has the other fields as JSON,
// with a deadline that is relative to the start. Only an execution whose input and result are stored has a brief.

// briefOf returns the brief of a record with a summary, whose entry is e. It is empty if the record is invalid.
func briefOf(record []byte, e *history.Entry, hasInput bool) history.Brief {
	var r run
	err := json.Unmarshal(record, &r.ExecutionRecord)
	trace, traceErr := hex.DecodeString(r.TraceID)
	if err != nil || traceErr != nil || r.keepsPayloads() && !hasInput {
		return history.Brief{}
	}
	var own []byte
	totals := r.Summary[""]
	for _, n := range append([]int64{r.Closed - e.Started, r.Ended - e.Ended}, totals[:]...) {
		own = binary.AppendVarint(own, n)
	}
	if r.Deadline > 0 {
		r.Deadline -= r.Started
	}
	if r.StartDigest != "" {
		r.StartDigest = "-"
	}
	maps.DeleteFunc(r.ItemCounts, func(route string, _ [2]int64) bool { return route != "" })
	r.State, r.Application, r.Started, r.Closed, r.Ended, r.TraceID, r.CloseDigest = "", "", 0, 0, 0, "", ""
	r.Summary, r.Timings, r.Edges, r.Members, r.Failures, r.Removals, r.OnEnd = nil, nil, nil, nil, nil, nil, nil
	r.Labels, r.Correlation, r.StateValue = "", "", nil
	shared, _ := json.Marshal(&r.ExecutionRecord) //nolint:errchkjson // a record has only strings and integers
	return history.Brief{Shared: string(shared), Own: string(append(own, trace...))}
}

// fromBrief returns what a listing needs of an execution, or nil if its item has no valid brief.
func fromBrief(item *history.Item) *run {
	r, own := outlineOf(item), []byte(item.Brief.Own)
	state := r.State
	if item.Brief.Shared == "" || json.Unmarshal([]byte(item.Brief.Shared), &r.ExecutionRecord) != nil {
		return nil
	}
	var numbers [6]int64
	for i := range numbers {
		n, size := binary.Varint(own)
		if size <= 0 {
			return nil
		}
		numbers[i], own = n, own[size:]
	}
	r.State, r.Started, r.Closed, r.Ended = state, item.Started, item.Started+numbers[0], item.Ended+numbers[1]
	r.Summary[""], r.TraceID, r.archived.isBrief = [4]int64(numbers[2:]), hex.EncodeToString(own), true
	r.Labels = item.Labels
	if r.Deadline > 0 {
		r.Deadline += r.Started
	}
	return r
}
