package followup

import "testing"

func TestWaitingMemory_IsFullOnlyForItsUser(t *testing.T) {
	var w waitingMemory
	w.add("a", maxWaitingBytes)
	w.add("b", 1000)
	if a, b := w.isFull("a"), w.isFull("b"); !a || b {
		t.Errorf("got %t for the large user and %t for the small one, want true and false", a, b)
	}
}
