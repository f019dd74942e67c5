package workers

import (
	"strconv"
	"testing"
	"time"
)

func TestBeginLookup_IsLimitedPerUser(t *testing.T) {
	p := newPresence(time.Minute)
	for i := range maxUserLookups + 1 {
		if got, want := p.beginLookup("mallory/"+strconv.Itoa(i)), i < maxUserLookups; got != want {
			t.Fatalf("lookup %d: got %t, want %t", i, got, want)
		}
	}
	if !p.beginLookup("bob/w") {
		t.Error("got a refusal for another user, want a lookup")
	}
	p.endLookup("mallory/0")
	if !p.beginLookup("mallory/w") {
		t.Error("got a refusal after a lookup ended, want a lookup")
	}
}
