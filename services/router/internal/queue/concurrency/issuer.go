package concurrency

import (
	"time"

	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/shardenv"
)

// openInterval is the time after which an issuer repeats its request for a snapshot.
const openInterval = int64(250 * time.Millisecond)

// Issuer counts the permits of the limits whose keys hash to its shard. It grants no permit of a limit until every shard has
// reported the permits that it holds.
type Issuer struct {
	Clock *clock.Tick
	Lease shardenv.Lease
	// Epoch exceeds that of all previous owners of the shard.
	Epoch uint64
	// Shards is the number of the mesh's router shards.
	Shards int
	// Send sends a Grant to the Holder of a shard without waiting.
	Send func(shard int, g Grant)

	limits   map[string]*issuedLimit
	alarms   clock.Alarms[*issuedLimit]
	sessions uint64
}

// account is an issuer's state for one limit and one shard. Its claims outlive the shard's owner, because handlers do.
type account struct {
	session, holder Stamp
	received, sent  uint64 // the numbers of the session's latest report and grant, or 0
	limit           int
	claims          map[uint64]*claim // by group
	granted         []Permits         // not sent yet

	isKnown    bool // a snapshot has arrived, so the claims cover all permits that the shard holds
	isSynced   bool // the snapshot of the current session has arrived
	needsReply bool
	// dueAt is when the request for a snapshot is repeated or, if isSynced is set, when the holder counts as silent.
	dueAt int64
}

// Handle applies a Report. The next Tick replies.
func (is *Issuer) Handle(r *Report) {
	if r.Shard < 0 || r.Shard >= is.Shards {
		return
	}
	l, now := is.limitOf(r.Key), is.Clock.Now
	l.usedAt = now
	is.alarms.Set(l, now)
	a := &l.accounts[r.Shard]
	switch isCurrent := r.Session == a.session; {
	case a.holder.isAfter(r.Holder):
	case isCurrent && a.received == 0 && r.IsFirst, isCurrent && r.Holder == a.holder && a.received > 0 && r.Number == a.received+1:
		a.holder, a.received, a.limit, a.needsReply = r.Holder, r.Number, r.Limit, true
		l.apply(a, r)
		if a.isSynced {
			a.dueAt = now + peerTimeout
		}
	case r.Holder != a.holder, isCurrent && r.Number > a.received: // a new holder, or a gap
		a.holder = r.Holder
		is.openSession(a)
	}
}

func (is *Issuer) limitOf(key string) *issuedLimit {
	if is.limits == nil {
		is.limits = make(map[string]*issuedLimit)
	}
	l := is.limits[key]
	if l == nil {
		l = &issuedLimit{key: key, accounts: make([]account, is.Shards), unknown: is.Shards}
		for i := range l.accounts {
			is.openSession(&l.accounts[i])
		}
		is.limits[key] = l
	}
	return l
}

// openSession replaces the session of a. The shard keeps its permits, and gets no more until its snapshot has arrived.
func (is *Issuer) openSession(a *account) {
	is.sessions++
	a.session, a.received, a.sent = Stamp{is.Epoch, is.sessions}, 0, 0
	a.isSynced, a.needsReply, a.dueAt = false, false, is.Clock.Now
}

// Tick grants the free permits, requests the missing snapshots, and deletes the limits that are no longer used.
func (is *Issuer) Tick() {
	now := is.Clock.Now
	for is.alarms.Next() <= now {
		switch l, _ := is.alarms.TakeDue(now); {
		case len(l.pools) == 0 && now >= l.usedAt+idleRetention:
			delete(is.limits, l.key)
		case !is.Lease.HoldsLease(): // the next owner may already be counting
			is.alarms.Set(l, now+retryInterval)
		default:
			is.alarms.Set(l, is.serve(l))
		}
	}
}

// NextDeadline returns when Tick must run next.
func (is *Issuer) NextDeadline() int64 { return is.alarms.Next() }

// serve sends the messages of l that are due, and returns when it must run again.
func (is *Issuer) serve(l *issuedLimit) (next int64) {
	now := is.Clock.Now
	for i := range l.accounts {
		if a := &l.accounts[i]; a.isSynced && len(a.claims) > 0 && now >= a.dueAt {
			is.openSession(a) // the shard's next owner does not know the limit, and reports only on request
		}
	}
	l.allot()
	next = now + idleRetention
	for i := range l.accounts {
		a := &l.accounts[i]
		for ; a.needsReply || len(a.granted) > 0; a.needsReply = false {
			a.sent++
			g := Grant{Key: l.key, Session: a.session, Holder: a.holder, Number: a.sent, Received: a.received, IsBlocked: l.unknown > 0}
			g.Groups, a.granted = cutPage(a.granted)
			is.Send(i, g)
		}
		if a.granted = nil; !a.isSynced && now >= a.dueAt {
			is.Send(i, Grant{Key: l.key, Session: a.session})
			a.dueAt = now + openInterval
		}
		if !a.isSynced || len(a.claims) > 0 {
			next = min(next, a.dueAt)
		}
	}
	return next
}
