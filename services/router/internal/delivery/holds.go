package delivery

import (
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
)

// holdTable records the concurrency slots that busy workers keep occupied after a delivery has ended. A hold expires,
// because the signal that releases it can be lost. See docs/design/flow-control.md#declines-and-holds.
type holdTable struct {
	byToken  map[Token]*queue.Consumer
	expiries []holdExpiry // oldest first; includes released holds
}

type holdExpiry struct {
	token Token
	at    int64
}

// add holds the slot of a running delivery. Each delivery can be held once.
func (h *holdTable) add(d *Delivery, now int64) {
	if d.held || h.byToken[d.token] != nil {
		return
	}
	if h.byToken == nil {
		h.byToken = make(map[Token]*queue.Consumer)
	}
	d.held, h.byToken[d.token] = true, d.Consumer
	h.expiries = append(h.expiries, holdExpiry{d.token, now + int64(clientwire.HoldTimeout)})
	d.Consumer.HoldSlot(now)
}

// release frees the slot that is held for t, if there is one.
func (h *holdTable) release(t Token) {
	if c := h.byToken[t]; c != nil {
		delete(h.byToken, t)
		c.ReleaseHeldSlot()
	}
}

// expire releases the expired holds. It also drops the expiries of released ones, which need no wakeup.
func (h *holdTable) expire(now int64) {
	for len(h.expiries) > 0 && (h.expiries[0].at <= now || h.byToken[h.expiries[0].token] == nil) {
		h.release(h.expiries[0].token)
		h.expiries = h.expiries[1:]
	}
}

func (h *holdTable) nextDeadline() int64 {
	if len(h.expiries) == 0 {
		return clock.Never
	}
	return h.expiries[0].at
}
