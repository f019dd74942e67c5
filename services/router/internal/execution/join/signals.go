package join

import (
	"slices"
	"strings"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// nameSignal replaces the awaited names in the headers of j's held message with that of the signal that has arrived.
func (j *join) nameSignal(headers map[string][]string) {
	awaited := headers[clientwire.HeaderSignal]
	if len(awaited) == 0 {
		return
	}
	delete(headers, clientwire.HeaderSignal)
	if names := strings.Fields(awaited[0]); j.signal > 0 && int(j.signal) <= len(names) {
		headers[clientwire.HeaderSignal] = []string{names[j.signal-1]}
	}
}

// DeleteResult stages the removal of a committed result. Its replacement must be staged first, in the same commit. Until
// that commit, the join's pages omit both, and have a cursor.
func (t *Table) DeleteResult(e *ledger.Entry) {
	j := t.lookup(scope.ExecutionOf(e.Queue.Name), t.Ledger.Membership(e).Join)
	j.results = slices.DeleteFunc(j.results, func(other *ledger.Entry) bool { return other == e })
	usage := ledger.RecordResult.EstimateUsage(int64(e.Size))
	j.resultUsage.Memory, j.resultUsage.Storage = j.resultUsage.Memory-usage.Memory, j.resultUsage.Storage-usage.Storage
	t.Ledger.DeleteRecord(e)
}
