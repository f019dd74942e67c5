package harness

import (
	"encoding/json"
	"net/url"
	"regexp"

	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
)

// ShortStallThreshold is the configuration line that makes a mesh report a stalled queue after a second.
const ShortStallThreshold = "stall_threshold: 1s\n"

// AwaitStall waits until the HTTP API, the metrics and the log report that a queue is stalled with the
// given cause. It must be the only such queue.
func (m *Mesh) AwaitStall(queue string, cause wire.StallCause) (stall *wire.QueueStall) {
	m.t.Helper()
	Await(m.t, queue+" to be stalled with the cause "+string(cause), func() bool {
		stall, _ = m.stallOf(queue)
		return stall != nil && stall.Cause == cause && m.stalledQueues(cause) == 1
	})
	m.process.AwaitOutput(regexp.MustCompile("queue is stalled.*" + regexp.QuoteMeta(queue) + ".*" + string(cause)))
	return stall
}

// AwaitStallEnd waits until the log, the HTTP API and the metrics report that the stall has ended.
func (m *Mesh) AwaitStallEnd(queue string, cause wire.StallCause) {
	m.t.Helper()
	m.process.AwaitOutput(regexp.MustCompile("queue stall ended.*" + regexp.QuoteMeta(queue)))
	Await(m.t, "the stall of "+queue+" to end", func() bool {
		stall, listed := m.stallOf(queue)
		return listed && stall == nil && m.stalledQueues(cause) == 0
	})
}

func (m *Mesh) stallOf(queue string) (stall *wire.QueueStall, listed bool) {
	m.t.Helper()
	var page admin.QueuePage
	if json.Unmarshal([]byte(m.Get("/api/v1/queues?queue="+url.QueryEscape(queue))), &page) != nil || len(page.Queues) == 0 || len(page.Missing) > 0 {
		return nil, false
	}
	return page.Queues[0].Stall, true
}

func (m *Mesh) stalledQueues(cause wire.StallCause) float64 {
	m.t.Helper()
	return m.Metric(`waybill_queues_stalled{cause="` + string(cause) + `"}`)
}
