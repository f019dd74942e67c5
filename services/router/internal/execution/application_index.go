package execution

import "iter"

// applicationIndex holds the ids of the started, active executions by application, so that listing one application's
// executions does not visit the others. It may omit those that summaries lists. The zero value is empty.
type applicationIndex struct {
	ids map[string]map[string]struct{} // none is empty
}

func (x *applicationIndex) add(r *run) {
	if r.Application == "" {
		return
	}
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

// of iterates over the ids of the applications' executions. The index may change during the iteration.
func (x *applicationIndex) of(applications []string) iter.Seq[string] {
	return func(yield func(string) bool) {
		for _, application := range applications {
			for id := range x.ids[application] {
				if !yield(id) {
					return
				}
			}
		}
	}
}
