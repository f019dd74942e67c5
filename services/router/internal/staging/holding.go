package staging

import (
	"cmp"
	"slices"
	"sync"

	"github.com/waybill-mq/waybill/services/router/internal/ingress/publish"
)

// maxStagedBytes limits the uncommitted bytes of one destination in the ledger, to about one commit.
// The ledger commits in arrival order, so these bytes delay all other destinations of the shard.
const maxStagedBytes = 2 << 20

// maxSmallCommitBytes is the size up to which staged publishes are committed without any held ones.
const maxSmallCommitBytes = 64 << 10

// recordOverhead approximates the size of a publish in the ledger, excluding its headers and body.
const recordOverhead = 128

// destinationOf returns the name of the queue or topic that r leads to.
func destinationOf(r *publish.Route) string { return cmp.Or(r.Topic, r.Queue) }

// ledgerShares counts the bytes that each destination has staged in the ledger.
type ledgerShares struct {
	byDestination map[string]int64
	total         int64
	hasFinished   bool // a publish has finished since the last call of shouldYield
	isYielding    bool
}

// add adds (sign 1) or removes (sign -1) a publish.
func (s *ledgerShares) add(p *Publication, sign int64) {
	if s.byDestination == nil {
		s.byDestination = make(map[string]int64)
	}
	to, size := destinationOf(p.Route), sign*(p.Size+recordOverhead)
	s.total += size
	s.hasFinished = s.hasFinished || sign < 0
	if n := s.byDestination[to] + size; n != 0 {
		s.byDestination[to] = n
	} else {
		delete(s.byDestination, to)
	}
}

// fits reports whether p's destination may stage p. A single publish may exceed maxStagedBytes.
func (s *ledgerShares) fits(p *Publication) bool {
	n := s.byDestination[destinationOf(p.Route)]
	return n == 0 || n+p.Size <= maxStagedBytes
}

// shouldYield reports whether held publishes should stay out of the next commit. If only a few bytes
// arrived during the previous commit, they are written much sooner on their own. Held publishes never
// yield twice in a row, so they cannot starve.
func (s *ledgerShares) shouldYield() bool {
	if s.hasFinished {
		s.hasFinished, s.isYielding = false, !s.isYielding && s.total > 0 && s.total <= maxSmallCommitBytes
	}
	return s.isYielding
}

// heldPublishes keeps the publishes that cannot be staged yet, in arrival order per destination.
type heldPublishes struct {
	lists []*heldList // none is empty
	// byDestination maps a destination to its *heldList. Other goroutines may test for a key.
	byDestination sync.Map
}

// heldList holds the publishes of one destination, oldest first.
type heldList struct {
	destination string
	publishes   []*Publication
}

// has reports whether publishes to r's destination are held. It is safe for concurrent use.
func (h *heldPublishes) has(r *publish.Route) bool {
	_, ok := h.byDestination.Load(destinationOf(r))
	return ok
}

// isEmpty reports whether no publish is held.
func (h *heldPublishes) isEmpty() bool { return len(h.lists) == 0 }

// add holds p behind the other publishes to its destination.
func (h *heldPublishes) add(p *Publication) {
	to := destinationOf(p.Route)
	found, _ := h.byDestination.Load(to)
	list, ok := found.(*heldList)
	if !ok {
		list = &heldList{destination: to}
		h.byDestination.Store(to, list)
		h.lists = append(h.lists, list)
	}
	list.publishes = append(list.publishes, p)
}

// release passes each destination's publishes to take, oldest first, until take returns false. It
// reports whether any was taken.
func (h *heldPublishes) release(take func(*Publication) bool) (released bool) {
	h.lists = slices.DeleteFunc(h.lists, func(list *heldList) bool {
		for len(list.publishes) > 0 {
			if !take(list.publishes[0]) {
				return false
			}
			list.publishes[0], list.publishes, released = nil, list.publishes[1:], true
		}
		h.byDestination.Delete(list.destination)
		return true
	})
	return released
}
