package room

import (
	"fmt"
	"slices"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

const mib = 1 << 20

// share describes the runs of one user in the whole mesh, as of the latest survey and the shard's changes since.
type share struct {
	loads  []*wire.RunLoad
	size   wire.Usage // the part of the quotas that the user's runs can use; 0 means unknown
	limit  wire.Usage // the same if the mesh held nothing else
	pools  map[poolID]*[len(resources)]pool
	total  wire.Usage
	grown  wire.Usage // the part of total that the shard has added since the survey
	probes int        // the small blocked runs that the current survey has let continue; see maxProbes
}

// poolID identifies a view of a share.
type poolID struct {
	withThrottled bool
	// isMinimum selects the minimum share of an application.
	isMinimum   bool
	application string
}

func totalOf(loads []*wire.RunLoad) (sum wire.Usage) {
	for _, l := range loads {
		sum = sum.Add(l.Total())
	}
	return sum
}

// view returns the pools of both resources.
func (s *share) view(id poolID) *[len(resources)]pool {
	if pools := s.pools[id]; pools != nil {
		return pools
	}
	pools, loads := new([len(resources)]pool), s.loads
	if id.isMinimum {
		loads = slices.DeleteFunc(slices.Clone(loads), func(l *wire.RunLoad) bool { return l.Application != id.application })
	}
	for i, of := range resources {
		size := float64(of(s.size))
		if id.isMinimum {
			others := float64(of(totalOf(s.loads)) - of(totalOf(loads)))
			size = min(minimumShare*size, s.baseOfMinimumShares(of, id.withThrottled)+minimumShare*size-others)
		}
		pools[i] = newPool(size, loads, of, id.withThrottled)
	}
	if s.pools == nil {
		s.pools = make(map[poolID]*[len(resources)]pool)
	}
	s.pools[id] = pools
	return pools
}

// baseOfMinimumShares returns the amount beyond which all applications together get one minimum share. It includes the loans
// that large applications have kept. It excludes the minimum shares themselves, which would otherwise use up the reserve for loans.
func (s *share) baseOfMinimumShares(of resource, withThrottled bool) float64 {
	size, large := float64(of(s.size)), 0.0
	if !s.isCrowded(withThrottled) {
		return totalLimit * size
	}
	begun := make(map[string]int64) // by application; one large input can exceed a minimum share
	for _, l := range s.loads {
		begun[l.Application] += of(l.Total()) - of(l.Queued)
	}
	for _, l := range s.loads {
		if float64(begun[l.Application]) > 2*minimumShare*size {
			large += float64(of(l.Total()))
		}
	}
	return min(max(large, totalLimit*size), (totalLimit+overshoot+firstReserve)*size)
}

// isCrowded reports whether either resource is crowded. Runs that wait for one keep what they hold of the other.
func (s *share) isCrowded(withThrottled bool) bool {
	return slices.ContainsFunc(s.view(poolID{withThrottled: withThrottled})[:], func(p pool) bool { return p.share > 0 && p.isCrowded() })
}

// isRoomy reports whether the runs hold so little of a resource, after the expected growth, that no rule can limit them.
func (s *share) isRoomy(of resource, expected int64) bool {
	return of(s.size) == 0 || of(s.total)+expected < of(s.size)/16
}

// permits reports whether r may grow in each resource in which growth is positive. The other shards see the same room, so
// each of the given number of peers is assumed to have used as much of it as this one.
func (s *share) permits(r *Run, growth wire.Usage, slack float64, peers int) bool {
	for i, of := range resources {
		expected := int64(peers) * max(0, of(s.grown))
		if slack == 0 {
			expected += of(*r.expected)
		}
		if of(growth) <= 0 || s.isRoomy(of, expected) {
			continue
		}
		c := claim{id: r.ID, size: float64(of(r.Size)), isQueued: !r.HasBegun, isIdle: r.Class >= Waiting, slack: slack, expected: float64(expected)}
		all, own := poolID{withThrottled: r.Class != Running}, poolID{r.Class != Running, true, r.Application}
		if !s.view(all)[i].permits(c) && (!s.isCrowded(all.withThrottled) || !s.view(own)[i].permits(c)) {
			return false
		}
	}
	return true
}

// add records that r has grown.
func (s *share) add(r *Run, growth wire.Usage) {
	s.total, s.grown = s.total.Add(growth), s.grown.Add(growth)
	if len(s.pools) == 0 && s.isRoomy(resources[0], 0) && s.isRoomy(resources[1], 0) {
		return // the next survey counts it in time
	}
	for _, id := range r.pools() {
		for i, of := range resources {
			if p := &s.view(id)[i]; r.HasBegun {
				p.add(r.ID, float64(of(growth)))
			} else {
				p.queued += float64(of(growth))
			}
		}
	}
}

// pools returns the views that include r.
func (r *Run) pools() [4]poolID {
	return [...]poolID{{}, {withThrottled: true}, {false, true, r.Application}, {true, true, r.Application}}
}

// checkStart returns QUOTA_EXCEEDED unless an application may start another run.
func (s *share) checkStart(application string) error {
	for i, of := range resources {
		if !s.isRoomy(of, 0) && !s.view(poolID{})[i].admitsStart() && !s.view(poolID{false, true, application})[i].admitsStart() {
			return protocol.Errorf(protocol.CodeQuotaExceeded, "the execution was not started, because %s: "+
				"start it again when others have finished, start their workers, or redrive or cancel the failed ones (see `waybill execution ls`)", s.describe(i))
		}
	}
	return nil
}

// describe returns a clause that explains how the runs use a resource.
func (s *share) describe(index int) string {
	p, name := &s.view(poolID{})[index], [...]string{"memory", "storage"}[index]
	return fmt.Sprintf("of the %.1f MiB of %s that executions can use, failed ones hold %.1f MiB, waiting ones %.1f, queued ones %.1f and running ones %.1f",
		totalLimit*p.share/mib, name, p.failed/mib, (p.idle-p.failed)/mib, p.queued/mib, p.active/mib)
}

// isSmall reports whether a run holds less than a part of the share.
func (s *share) isSmall(r *Run, part float64) bool {
	return !slices.ContainsFunc(resources[:], func(of resource) bool {
		return of(s.size) > 0 && float64(of(r.Size)) >= part*float64(of(s.size))
	})
}

// oversize returns the index of a resource of which r, which is stuck, holds too much to wait for other runs, or -1. That is so
// if it would hardly fit alone, or if it is the first of runs that are all stuck, and exceeds the third that is promised to it.
func (s *share) oversize(r *Run) int {
	for i, of := range resources {
		p := &s.view(poolID{withThrottled: r.Class != Running})[i]
		part := float64(of(r.Size)) / (float64(of(s.limit)) - p.failed)
		if of(s.size) > 0 && (part >= 2.0/3 || part >= 1.0/3 && p.ranked[0] == r.ID && !p.isMoving) {
			return i
		}
	}
	return -1
}

// hasRoomAgain reports whether r, which counts as failed for its size, could now grow by a fair amount.
func (s *share) hasRoomAgain(r *Run) bool {
	return !slices.ContainsFunc(resources[:], func(of resource) bool {
		size, share := float64(of(r.Size)), float64(of(s.size))
		others := float64(of(s.total)) - size
		return share > 0 && (size >= (share-others)/2 || others+size >= activeLimit*share)
	})
}
