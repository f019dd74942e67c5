package join

import (
	"container/heap"
	"maps"
	"slices"
)

// setOuter moves the skipped items of j and its inner joins to another outer join, which may be nil.
func (j *join) setOuter(outer *join) {
	if j.reportedSkipped != 0 {
		j.outer.innerSkipped -= j.reportedSkipped
		j.group.recounted.add(j.outer)
	}
	j.outer, j.reportedSkipped = outer, 0
	if outer != nil && j.skipped+j.innerSkipped != 0 {
		j.group.recounted.add(j)
	}
}

// sumSkips brings innerSkipped up to date. It visits only the joins whose sums have changed since the last call, each
// once. Updating the sums at each skip would take as many steps as the joins are nested.
func (g *group) sumSkips() {
	if len(g.recounted) == 0 {
		return
	}
	pending := innermostFirst(slices.DeleteFunc(slices.Collect(maps.Keys(g.recounted)), func(j *join) bool { return j.outer == nil }))
	g.recounted = nil // iterating over a cleared map takes as long as before
	for heap.Init(&pending); len(pending) > 0; {
		j := pending[0]
		change := j.skipped + j.innerSkipped - j.reportedSkipped
		j.reportedSkipped += change
		j.outer.innerSkipped += change
		if change == 0 || j.outer.outer == nil {
			heap.Pop(&pending)
			continue
		}
		pending[0] = j.outer
		heap.Fix(&pending, 0)
	}
}

// innermostFirst is a heap of joins that have an outer join. An inner join is always newer than its outer join.
type innermostFirst []*join

func (h *innermostFirst) Len() int           { return len(*h) }
func (h *innermostFirst) Less(a, b int) bool { return (*h)[a].held.Key > (*h)[b].held.Key }
func (h *innermostFirst) Swap(a, b int)      { (*h)[a], (*h)[b] = (*h)[b], (*h)[a] }
func (h *innermostFirst) Push(j any)         { *h = append(*h, j.(*join)) } //nolint:forcetypeassert,errcheck // it holds only joins

func (h *innermostFirst) Pop() any {
	last := (*h)[len(*h)-1]
	*h = (*h)[:len(*h)-1]
	return last
}
