package execution

import (
	"iter"
	"maps"
	"slices"
)

// applicationIndex holds the ids of the started executions that are active or parked, by application, so that listing one application's
// executions does not visit the others. It may omit those that summaries lists. The zero value is empty.
type applicationIndex struct {
	ids      map[string]map[string]struct{} // none is empty
	failures recentFailures
}

func (x *applicationIndex) add(r *run) {
	if x.ids == nil {
		x.ids = make(map[string]map[string]struct{})
	}
	if x.ids[r.Application] == nil {
		x.ids[r.Application] = make(map[string]struct{})
	}
	x.ids[r.Application][r.id] = struct{}{}
}

func (x *applicationIndex) remove(r *run) {
	delete(x.ids[r.Application], r.id)
	if len(x.ids[r.Application]) == 0 {
		delete(x.ids, r.Application)
	}
}

// of iterates over the ids of the applications' executions, or all if there are none. The index may change during the iteration.
func (x *applicationIndex) of(applications []string) iter.Seq[string] {
	return func(yield func(string) bool) {
		if len(applications) == 0 {
			applications = slices.Collect(maps.Keys(x.ids))
		}
		for _, application := range applications {
			for id := range x.ids[application] {
				if !yield(id) {
					return
				}
			}
		}
	}
}
