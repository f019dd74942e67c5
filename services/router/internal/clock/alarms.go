package clock

// Alarms holds at most one time for each key. The zero value is empty.
type Alarms[K comparable] struct {
	times  map[K]int64
	timers Timers[alarm[K]] // may also hold replaced and removed alarms, but never as its first element
}

type alarm[K comparable] struct {
	at  int64
	key K
}

// Before orders alarms by their time.
func (a alarm[K]) Before(other alarm[K]) bool { return a.at < other.at }

// Set sets or replaces the alarm of a key. at is a Clock value.
func (a *Alarms[K]) Set(key K, at int64) {
	if a.times == nil {
		a.times = make(map[K]int64)
	}
	if timer := (alarm[K]{at, key}); a.isStale(timer) {
		a.times[key] = at
		a.timers.Add(timer)
		a.dropStale()
	}
}

// Remove removes the alarm of a key, if it has one.
func (a *Alarms[K]) Remove(key K) {
	delete(a.times, key)
	a.dropStale()
}

// Next returns the time of the earliest alarm, or Never.
func (a *Alarms[K]) Next() int64 {
	if len(a.timers) == 0 {
		return Never
	}
	return a.timers[0].at
}

// Len returns the number of alarms.
func (a *Alarms[K]) Len() int { return len(a.times) }

// First returns the key of the earliest alarm, which must exist.
func (a *Alarms[K]) First() K { return a.timers[0].key }

// TakeDue removes the earliest alarm and returns its key, unless its time is after now.
func (a *Alarms[K]) TakeDue(now int64) (key K, ok bool) {
	if a.Next() > now {
		return key, false
	}
	key = a.timers[0].key
	a.Remove(key)
	return key, true
}

func (a *Alarms[K]) isStale(timer alarm[K]) bool {
	at, ok := a.times[timer.key]
	return !ok || at != timer.at
}

func (a *Alarms[K]) dropStale() {
	if len(a.timers) > 2*len(a.times)+maxIdleTimers {
		a.timers.RemoveFunc(a.isStale)
	}
	for len(a.timers) > 0 && a.isStale(a.timers[0]) {
		a.timers.RemoveFirst()
	}
	if len(a.times) == 0 {
		a.times = nil
	}
}
