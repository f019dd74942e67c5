package remote

import (
	"math/bits"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/message"
)

// maxExactDelays is the number of holding queues after which a queue's new retry delays are rounded.
// Without rounding, a handler that requests arbitrary delays would create a holding queue for each.
const maxExactDelays = 32

// holdingDelay returns the delay, in milliseconds, of the holding queue for a delayed copy, or 0 if the
// copy needs none. The driver already rounds the delay of a scheduled message, which has not failed.
func (p *queueState) holdingDelay(meta *message.Meta, now time.Time) int64 {
	ms := p.handle.HoldingDelay(meta, now)
	if _, exists := p.holding[ms]; exists || ms == 0 || meta.LastFailure == 0 || len(p.holding) < maxExactDelays {
		return ms
	}
	rounded := *meta // the driver applies its own maximum
	rounded.Due = meta.LastFailure + roundDelay(ms)*int64(time.Millisecond)
	return p.handle.HoldingDelay(&rounded, now)
}

// roundDelay rounds ms up to three significant bits. That adds less than 25% and leaves four values
// for each doubling.
func roundDelay(ms int64) int64 {
	step := int64(1) << max(bits.Len64(uint64(ms))-3, 0)
	return (ms + step - 1) / step * step
}
