package clock

import (
	"slices"
	"testing"
)

func TestAlarms_KeepOnlyLatestTimeOfKey(t *testing.T) {
	var a Alarms[string]
	a.Set("first", 1)
	a.Set("removed", 2)
	a.Set("future", 9)
	for at := range int64(1000) {
		a.Set("moved", 1002-at)
	}
	a.Remove("removed")
	if got, limit := len(a.timers), 2*maxIdleTimers; got > limit {
		t.Errorf("got %d timers for three alarms, want at most %d", got, limit)
	}
	var got []string
	for key, ok := a.TakeDue(8); ok; key, ok = a.TakeDue(8) {
		got = append(got, key)
	}
	if want := []string{"first", "moved"}; !slices.Equal(got, want) || a.Next() != 9 {
		t.Errorf("got %v and the next time %d, want %v and 9", got, a.Next(), want)
	}
}
