package concurrency

import (
	"maps"
	"slices"
)

// issuedLimit is an issuer's state for one key.
type issuedLimit struct {
	key      string
	accounts []account        // by shard
	unknown  int              // the number of accounts without isKnown
	capacity int              // the permits of each group
	pools    map[uint64]*pool // by group; only those with a claim
	changed  []*pool          // the pools that the next allot examines
	usedAt   int64
}

// pool counts the permits of one group.
type pool struct {
	group     uint64
	claims    int
	held      int      // the sum over the claims
	waiting   []*claim // in the order of their turns
	isChanged bool
}

// claim is the part of a pool that one shard holds or needs. Granted permits count as held, even if the grant is lost.
type claim struct {
	account    *account
	pool       *pool
	held, need int
	session    Stamp // of its latest report
	isWaiting  bool
}

// apply applies the next report of a's session.
func (l *issuedLimit) apply(a *account, r *Report) {
	for _, u := range r.Groups {
		c := l.claimOf(a, u.Group)
		held := u.Change
		if c.session == a.session {
			held += c.held
		}
		c.session = a.session
		l.update(c, held, u.Need)
	}
	if a.isSynced || r.IsPartial {
		return
	}
	if !a.isKnown {
		l.unknown--
	}
	a.isKnown, a.isSynced = true, true
	for _, group := range slices.Sorted(maps.Keys(a.claims)) {
		if c := a.claims[group]; c.session == a.session {
			l.update(c, c.held, c.need)
		} else {
			l.update(c, 0, 0)
		}
	}
}

// claimOf returns the claim of a on a group, creating it if necessary. The caller must then call update.
func (l *issuedLimit) claimOf(a *account, group uint64) *claim {
	if c := a.claims[group]; c != nil {
		return c
	}
	if l.pools == nil {
		l.pools = make(map[uint64]*pool)
	}
	if l.pools[group] == nil {
		l.pools[group] = &pool{group: group}
	}
	if a.claims == nil {
		a.claims = make(map[uint64]*claim)
	}
	c := &claim{account: a, pool: l.pools[group]}
	c.pool.claims++
	a.claims[group] = c
	return c
}

// update sets the counts of c and its place among the waiting claims. It deletes a claim that is empty.
func (l *issuedLimit) update(c *claim, held, need int) {
	p, a := c.pool, c.account
	p.held += held - c.held
	c.held, c.need = held, need
	switch isWaiting := need > held && a.isSynced; {
	case isWaiting && !c.isWaiting:
		c.isWaiting, p.waiting = true, append(p.waiting, c)
	case !isWaiting && c.isWaiting:
		c.isWaiting, p.waiting = false, slices.DeleteFunc(p.waiting, func(other *claim) bool { return other == c })
	}
	l.markChanged(p)
	if held > 0 || need > 0 {
		return
	}
	delete(a.claims, p.group)
	if len(a.claims) == 0 {
		a.claims = nil // a map keeps its largest size
	}
	p.claims--
	if p.claims == 0 {
		delete(l.pools, p.group)
	}
	if len(l.pools) == 0 {
		l.pools = nil
	}
}

func (l *issuedLimit) markChanged(p *pool) {
	if !p.isChanged && len(p.waiting) > 0 && l.unknown == 0 {
		p.isChanged, l.changed = true, append(l.changed, p)
	}
}

// lowestLimit returns the lowest limit of the shards that use permits, or 0 while a shard's permits are unknown.
func (l *issuedLimit) lowestLimit() (lowest int) {
	if l.unknown > 0 {
		return 0
	}
	for i := range l.accounts {
		if a := &l.accounts[i]; len(a.claims) > 0 && a.limit > 0 && (lowest == 0 || a.limit < lowest) {
			lowest = a.limit
		}
	}
	return lowest
}

// allot adds the free permits to the accounts' next grants.
func (l *issuedLimit) allot() {
	previous := l.capacity
	if l.capacity = l.lowestLimit(); l.capacity > previous {
		for _, group := range slices.Sorted(maps.Keys(l.pools)) {
			l.markChanged(l.pools[group])
		}
	}
	for _, p := range l.changed {
		p.isChanged = false
		p.allot(l.capacity)
	}
	l.changed = nil
}

// allot lets the waiting shards take turns, one permit at a time.
func (p *pool) allot(capacity int) {
	for p.held < capacity && len(p.waiting) > 0 {
		c := p.waiting[0]
		p.waiting = p.waiting[1:]
		if a := c.account; a.isSynced {
			c.held++
			p.held++
			if last := len(a.granted) - 1; last >= 0 && a.granted[last].Group == p.group {
				a.granted[last].Count++
			} else {
				a.granted = append(a.granted, Permits{Group: p.group, Count: 1})
			}
		}
		if c.isWaiting = c.account.isSynced && c.need > c.held; c.isWaiting {
			p.waiting = append(p.waiting, c)
		}
	}
}
