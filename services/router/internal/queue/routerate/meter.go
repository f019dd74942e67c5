package routerate

import (
	"slices"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/internal/queue/pace"
)

// maxCharges is the number of recent grants whose unused permits a meter can refund.
const maxCharges = 256

// meter spaces permits so that their deliveries obey a limit, whenever in its lifetime each permit is spent.
type meter struct {
	pace      pace.Pace
	lifetime  int64
	paidUntil int64    // see pace.Pace
	charges   []charge // the latest ones since the pace changed, oldest first
}

// charge is the effect of one grant on a meter.
type charge struct {
	grant           GrantID
	at, paidBefore  int64
	permits, unused int
}

func newMeter(limit protocol.RateLimit, lifetime, paidUntil int64) meter {
	return meter{pace: pace.New(limit, lifetime), lifetime: lifetime, paidUntil: paidUntil}
}

// nextPermitAt returns the earliest time of the next permit.
func (m *meter) nextPermitAt() int64 { return m.paidUntil - m.pace.Lead }

// expiresAt returns when the meter no longer affects any permit. peerTimeout exceeds the lifetime of the last one.
func (m *meter) expiresAt() int64 { return m.paidUntil + peerTimeout }

// available returns the number of permits that can be granted now.
func (m *meter) available(now int64) int {
	if now < m.nextPermitAt() {
		return 0
	}
	start := m.pace.Charge(m.paidUntil, now) - m.pace.Interval
	return 1 + int((now+m.pace.Lead-start)/m.pace.Interval)
}

// take charges the permits of a grant.
func (m *meter) take(grant GrantID, permits int, now int64) {
	if len(m.charges) == maxCharges {
		m.charges = m.charges[1:]
	}
	m.charges = append(m.charges, charge{grant: grant, at: now, permits: permits})
	m.applyFrom(len(m.charges) - 1)
}

// refund recomputes paidUntil as if the returned permits had never been granted. Subtracting their intervals instead
// would let the next permits follow later grants too closely.
func (m *meter) refund(r Return) {
	i, found := slices.BinarySearchFunc(m.charges, r.Grant, func(c charge, id GrantID) int { return c.grant.compare(id) })
	if found && r.Unused > m.charges[i].unused {
		m.charges[i].unused = r.Unused
		m.paidUntil = m.charges[i].paidBefore
		m.applyFrom(i)
	}
}

func (m *meter) applyFrom(first int) {
	for i := first; i < len(m.charges); i++ {
		c := &m.charges[i]
		c.paidBefore = m.paidUntil
		if used := int64(c.permits - c.unused); used > 0 {
			m.paidUntil = m.pace.Charge(m.paidUntil, c.at) + (used-1)*m.pace.Interval
		}
	}
}

// setLifetime changes the lifetime of future permits. A shorter one postpones them by the difference, because the
// earlier permits can be spent that much later than the new pace assumes.
func (m *meter) setLifetime(lifetime int64) {
	next := newMeter(m.pace.Limit, lifetime, m.paidUntil)
	next.paidUntil += max(m.lifetime-lifetime, next.pace.Lead-m.pace.Lead)
	*m = next
}

// setLimit changes the limit. Unfinished intervals continue, but a higher rate shortens them in proportion. A larger
// burst is available only after it has been saved up.
func (m *meter) setLimit(limit protocol.RateLimit, now int64) {
	next := newMeter(limit, m.lifetime, now)
	scale := min(1, float64(next.pace.Interval)/float64(m.pace.Interval))
	unfinished := int64(scale * float64(m.paidUntil-now))
	addedLead := next.pace.Lead - int64(scale*float64(m.pace.Lead))
	next.paidUntil += max(0, unfinished) + max(0, addedLead)
	*m = next
}
