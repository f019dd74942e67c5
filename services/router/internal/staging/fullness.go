package staging

import "github.com/waybill-mq/waybill/internal/wire"

// Fullness returns how full the quotas are for the user of an execution. That user's publishes are refused at 1.
func (ad *Admission) Fullness(_ string) float64 {
	memory, storage := ad.Limits.Tracker.Ratios(wire.Usage{})
	return max(memory, storage)
}
