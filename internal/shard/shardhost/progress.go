package shardhost

import (
	"context"
	"strings"

	"github.com/waybill-mq/waybill/internal/shard/progress"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// ProgressRequest returns the request for a shard's report on an execution. It calls add for each of the
// execution's queues with stored, the number of messages that are not being transferred to another service.
func ProgressRequest[O Owner[O]](add func(r *progress.Report, queue string, stored int64)) Request[O, progress.Request, progress.Report] {
	return Request[O, progress.Request, progress.Report]{
		Verb: progress.Verb,
		Handle: func(ctx context.Context, shard *Shard[O], q progress.Request) (progress.Report, error) {
			prefix := scope.QueuePrefix + q.Execution + "/"
			report, err := Query(ctx, shard, func(owner O) progress.Report {
				r := progress.Report{Epoch: owner.Ledger().Epoch()}
				for at := range owner.Ledger().Queues() {
					if strings.HasPrefix(at.Name, prefix) {
						r.Changes += Changes(&at.Counters)
						r.InHandover += owner.InHandover(at)
						add(&r, at.Name, at.Live-owner.InHandover(at))
					}
				}
				return r
			})
			report.Trim()
			return report, err
		},
	}
}

// Changes returns a queue's part of progress.Report.Changes. It omits the counters of refused and duplicate
// requests, which must not keep an execution from finishing.
func Changes(c *[ledger.NumCounters]uint64) uint64 {
	onBroker := c[ledger.Delivered] + c[ledger.Retried] + c[ledger.DeadLettered] + c[ledger.Redriven] // not handovers on a remote broker
	return uint64(ledger.TotalIn(c)+ledger.TotalOut(c)) + onBroker
}
