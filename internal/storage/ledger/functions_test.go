package ledger

import (
	"math"
	"strconv"
	"testing"
)

func TestFunctionTable_ReusesNumbersAndStaysBounded(t *testing.T) {
	q := &Queue{}
	entries := make([]Entry, math.MaxUint16+2)
	for i := range entries {
		entries[i].Queue = q
		entries[i].setFunction(strconv.Itoa(max(i, 1)))
	}
	last := &entries[len(entries)-1]
	if got := last.Function(); got != "" {
		t.Errorf("got %q from a full table, want no function", got)
	}
	entries[0].setFunction("") // entries[1] still has its function
	entries[2].setFunction("")
	last.setFunction("new")
	if got, want := [3]string{entries[1].Function(), entries[2].Function(), last.Function()}, [3]string{"1", "", "new"}; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
