package triage

import (
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// sourcesOf returns one dead letter for each letter of groups. Its offset is the second at which it failed. All
// payloads have the same field "same", and a field "own" that equals the group.
func sourcesOf(groups string) Sources {
	source := &fakeSource{step: 2}
	for i, group := range strings.Split(groups, "") {
		if group != "." {
			payload := []byte(`{"same":1,"own":"` + group + `"}`)
			source.letters = append(source.letters, protocol.DeadLetter{Error: "match", Group: group, Payload: payload, LastFailure: time.Unix(int64(i), 0)})
		}
	}
	return Sources{"source": source}
}

func TestCheckOrder_RefusesOnlyGroupsInBothLocations(t *testing.T) {
	for name, c := range map[string]struct {
		queue                FIFOQueue
		local, remote, until string
	}{
		"only on the broker": {FIFOQueue{}, "", "aa", ""},
		"different groups":   {FIFOQueue{}, "a.a", ".b.b", ""},
		"older in the mesh":  {FIFOQueue{}, "aa", "..bba", "00:00:04Z"},
		"two split groups":   {FIFOQueue{}, "...ba", "abb", "00:00:03Z"},
		"serial":             {FIFOQueue{IsSerial: true}, "a", ".b", "00:00:01Z"},
		"equal fields":       {FIFOQueue{GroupField: "same"}, "a", ".b", "00:00:01Z"},
		"different fields":   {FIFOQueue{GroupField: "own"}, "a", ".b", ""},
	} {
		err := c.queue.CheckOrder(t.Context(), wire.DLQSelector{}, sourcesOf(c.local), sourcesOf(c.remote))
		isRefused := protocol.CodeOf(err) == protocol.CodeConflict && strings.Contains(err.Error(), "--until 1970-01-01T"+c.until)
		if c.until == "" && err != nil || c.until != "" && !isRefused {
			t.Errorf("%s: got %v, want a refusal only with the time %q", name, err, c.until)
		}
	}
}
