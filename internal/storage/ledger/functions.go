package ledger

import (
	"math"
	"strings"
)

// functionTable numbers the functions that the live jobs of a queue call, so that an entry needs only two bytes for its
// function. The number 0 stands for no function.
type functionTable struct {
	numbers map[string]uint16
	slots   []functionSlot // by number - 1
	free    []uint16
}

type functionSlot struct {
	name    string
	entries int
}

// Function returns the ID of the function that a live job calls. It returns "" for any other entry, and for a job that
// arrived while its queue had jobs for 65,535 other functions.
func (e *Entry) Function() string {
	if e.function == 0 {
		return ""
	}
	return e.Queue.functions.slots[e.function-1].name
}

// setFunction replaces the function of e in the table of e.Queue.
func (e *Entry) setFunction(name string) {
	if e.function != 0 {
		e.Queue.functions.release(e.function)
		e.function = 0
	}
	if name == "" {
		return
	}
	if e.Queue.functions == nil {
		e.Queue.functions = &functionTable{numbers: map[string]uint16{}}
	}
	e.function = e.Queue.functions.acquire(name)
}

// acquire counts an entry of a function and returns the function's number, or 0 if the table is full.
func (t *functionTable) acquire(name string) uint16 {
	n := t.numbers[name]
	if n == 0 {
		switch last := len(t.free) - 1; {
		case last >= 0:
			n, t.free = t.free[last], t.free[:last]
		case len(t.slots) == math.MaxUint16:
			return 0
		default:
			t.slots = append(t.slots, functionSlot{})
			n = uint16(len(t.slots))
		}
		name = strings.Clone(name) // it may be a part of a larger string
		t.numbers[name], t.slots[n-1].name = n, name
	}
	t.slots[n-1].entries++
	return n
}

func (t *functionTable) release(n uint16) {
	slot := &t.slots[n-1]
	slot.entries--
	if slot.entries == 0 {
		delete(t.numbers, slot.name)
		slot.name, t.free = "", append(t.free, n)
	}
}
