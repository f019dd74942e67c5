package routerate

import (
	"cmp"
	"slices"

	"github.com/waybill-mq/waybill/services/router/internal/clock"
)

// stock holds the permits that a shard has received for one group of a limit.
type stock struct {
	permits []permit      // in the order of their use
	spent   []spentPermit // those of the last maxLifetime, oldest first
	returns []Return      // not sent yet
}

// receivedGrant is the state that the permits of one Grant share.
type receivedGrant struct {
	id        GrantID
	expiresAt int64
	unused    int
}

type permit struct {
	grant    *receivedGrant
	returnAt int64 // at most grant.expiresAt
}

type spentPermit struct {
	grant *receivedGrant
	at    int64
}

// add adds n permits of g, which are returned unless they are spent before keepUntil.
func (s *stock) add(g *receivedGrant, n int, keepUntil int64) {
	for range n {
		s.permits = append(s.permits, permit{g, min(g.expiresAt, keepUntil)})
	}
}

func (s *stock) spend(now int64) {
	s.spent = append(s.spent, spentPermit{s.permits[0].grant, now})
	s.permits = s.permits[1:]
}

// refund takes back a permit that was spent at the given time, if there is one.
func (s *stock) refund(spentAt, keepUntil int64) {
	if i, found := s.findSpent(spentAt); found {
		s.add(s.spent[i].grant, 1, keepUntil)
		s.spent = slices.Delete(s.spent, i, i+1)
	}
}

// findSpent returns the index of the first permit that was spent at the given time or later.
func (s *stock) findSpent(at int64) (i int, isExact bool) {
	return slices.BinarySearchFunc(s.spent, at, func(p spentPermit, at int64) int { return cmp.Compare(p.at, at) })
}

func (s *stock) countSpentSince(at int64) int {
	i, _ := s.findSpent(at)
	return len(s.spent) - i
}

// expire moves the permits that are due to s.returns. With clock.Never, it empties the stock.
func (s *stock) expire(now int64) {
	s.permits = slices.DeleteFunc(s.permits, func(p permit) bool {
		if p.returnAt > now {
			return false
		}
		p.grant.unused++
		if last := len(s.returns) - 1; last >= 0 && s.returns[last].Grant == p.grant.id {
			s.returns = s.returns[:last]
		}
		s.returns = append(s.returns, Return{p.grant.id, p.grant.unused})
		return true
	})
	i, _ := s.findSpent(now - maxLifetime + 1)
	if s.spent = s.spent[i:]; len(s.spent) == 0 {
		s.spent = nil
	}
}

// nextDeadline returns when expire must run next.
func (s *stock) nextDeadline() int64 {
	next := clock.Never
	if n := len(s.spent); n > 0 {
		next = s.spent[n-1].at + maxLifetime
	}
	for _, p := range s.permits {
		next = min(next, p.returnAt)
	}
	return next
}
