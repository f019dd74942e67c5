package join

import "slices"

// joinIndex holds an execution's joins by their numbers. Most executions have only a final stage and one other join at a
// time, for which it needs no map.
type joinIndex struct {
	first  [2]*join // nil if unused
	others map[uint64]*join
}

// get returns a join, or nil.
func (x *joinIndex) get(number uint64) *join {
	for _, j := range x.first {
		if j != nil && j.number == number {
			return j
		}
	}
	return x.others[number]
}

func (x *joinIndex) add(j *join) {
	switch i := slices.Index(x.first[:], nil); {
	case i >= 0:
		x.first[i] = j
	case x.others == nil:
		x.others = map[uint64]*join{j.number: j}
	default:
		x.others[j.number] = j
	}
}

func (x *joinIndex) remove(j *join) {
	if i := slices.Index(x.first[:], j); i >= 0 {
		x.first[i] = nil
	} else {
		delete(x.others, j.number)
	}
}

func (x *joinIndex) isEmpty() bool { return x.first == [2]*join{} && len(x.others) == 0 }
