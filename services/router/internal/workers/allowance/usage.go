package allowance

// Usage counts the deliveries and holds that occupy one concurrency limit, and keeps the allowance that extends the
// limit. The zero value is idle and has no allowance.
type Usage struct {
	InFlight int // includes the slots that holds occupy

	heldSlots  int
	controller *controller // nil until the concurrency has been used up once
}

// Allowance returns how many deliveries may exceed the concurrency now.
func (u *Usage) Allowance(now int64) int {
	if u.controller == nil || now >= u.controller.expiresAt {
		return 0
	}
	return int(u.controller.size)
}

// HasRoom reports whether another delivery fits the concurrency plus at most depth units of the allowance.
func (u *Usage) HasRoom(concurrency, depth int, now int64) bool {
	return u.InFlight < concurrency || concurrency > 0 && u.InFlight < concurrency+min(depth, u.Allowance(now))
}

// Observe adjusts the allowance to the timings of a delivery that InFlight still counts. A sample without timings
// withdraws the allowance.
func (u *Usage) Observe(s Sample, concurrency int, now int64) {
	if s.Ran <= 0 || concurrency <= 0 {
		u.Restrict(0, now)
		return
	}
	if u.controller == nil {
		if u.InFlight < concurrency {
			return
		}
		u.controller = new(controller)
	}
	u.controller.observe(s, u.InFlight, concurrency, now)
}

// Restrict limits the allowance to n for the next 100 ms.
func (u *Usage) Restrict(n int, now int64) {
	if c := u.controller; c != nil {
		c.size, c.restriction, c.restrictedUntil = min(c.size, float64(n)), n, now+int64(lifetime)
	}
}

// Hold withdraws the allowance of a busy worker, and keeps the slot of a delivery that InFlight still counts. It keeps
// none beyond the concurrency, because the worker would have to release all those holds to receive one delivery.
func (u *Usage) Hold(concurrency int, now int64) {
	u.Restrict(0, now)
	if u.InFlight <= concurrency {
		u.InFlight++
		u.heldSlots++
	}
}

// ReleaseHold frees one of the slots that Hold has kept, if any is left.
func (u *Usage) ReleaseHold() {
	if u.heldSlots > 0 {
		u.InFlight--
		u.heldSlots--
	}
}

// HeldSlots returns the part of InFlight that Hold has added.
func (u *Usage) HeldSlots() int { return u.heldSlots }
