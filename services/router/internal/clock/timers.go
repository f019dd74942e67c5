package clock

import (
	"container/heap"
	"slices"
)

// maxIdleTimers is the capacity above which an empty heap releases its memory.
const maxIdleTimers = 64

// Timer is an element of Timers.
type Timer[T any] interface{ Before(other T) bool }

// Timers is a min-heap whose element 0 is the earliest timer. The zero value is empty.
type Timers[T Timer[T]] []T

// Add inserts t.
func (h *Timers[T]) Add(t T) {
	*h = append(*h, t)
	heap.Fix((*timerOrder[T])(h), len(*h)-1)
}

// RemoveFirst removes and returns the earliest timer. The heap must not be empty.
func (h *Timers[T]) RemoveFirst() T {
	first := (*h)[0]
	heap.Pop((*timerOrder[T])(h))
	return first
}

// RemoveFunc removes the matching timers.
func (h *Timers[T]) RemoveFunc(match func(T) bool) {
	*h = slices.DeleteFunc(*h, match)
	heap.Init((*timerOrder[T])(h))
}

// timerOrder implements heap.Interface. No timer passes through Push or Pop, because that would allocate.
type timerOrder[T Timer[T]] []T

func (h *timerOrder[T]) Len() int           { return len(*h) }
func (h *timerOrder[T]) Less(i, j int) bool { return (*h)[i].Before((*h)[j]) }
func (h *timerOrder[T]) Swap(i, j int)      { (*h)[i], (*h)[j] = (*h)[j], (*h)[i] }
func (*timerOrder[T]) Push(any)             {}

func (h *timerOrder[T]) Pop() any {
	*h = slices.Delete(*h, len(*h)-1, len(*h))
	if len(*h) == 0 && cap(*h) > maxIdleTimers {
		*h = nil
	}
	return nil
}
