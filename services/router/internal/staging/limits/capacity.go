package limits

import (
	"math"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
)

// QueueCapacity returns the lowest of the quotas and limits on the backlog of a queue, or math.MaxInt64 if none applies.
func (e *Enforcer) QueueCapacity() (messages, bytes int64) {
	quotas, l := e.Tracker.Quotas(), e.Limits
	return lowestLimit(quotas.Memory/ledger.EstimateUsage(1, 0).Memory, l.QueueMessages),
		lowestLimit(quotas.Storage, l.QueueBytes)
}

func lowestLimit(limits ...int64) int64 {
	lowest := int64(math.MaxInt64)
	for _, limit := range limits {
		if limit > 0 {
			lowest = min(lowest, limit)
		}
	}
	return lowest
}
