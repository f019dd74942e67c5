package ledger

import (
	"testing"
	"unsafe"

	"github.com/waybill-mq/waybill/internal/storage/message"
)

// Every live message has an Entry in memory, so its size determines the cost of a backlog.
func TestEntry_FitsSizeClass(t *testing.T) {
	if entry, extension := unsafe.Sizeof(Entry{}), unsafe.Sizeof(entryExtension{}); entry > 96 || extension > 64 {
		t.Errorf("got %d bytes per entry and %d per extension, want at most 96 and 64 (their allocation size classes)", entry, extension)
	}
}

func TestEntry_HasExtensionOnlyWhileNeeded(t *testing.T) {
	s, cache := newState(), NewBodyCache(DefaultBodyCacheSize)
	meta := message.Meta{Queue: "q", Attempt: 1}
	s.begin(&header{first: 1}, 1)
	s.apply(&record{kind: KindAccept, to: []recipient{{meta: meta}}})
	e := s.entries.get(1)
	if e.extension != nil {
		t.Fatalf("got the extension %+v for a new entry, want none", e.extension)
	}

	failed := meta
	failed.FirstFailure, failed.WorkerLost, failed.Incomplete = 1, 2, 3
	s.apply(&record{kind: KindUpdate, key: 1, meta: &failed})
	cache.attach(new(message.Message), 0, 0, []*Entry{e})
	e.SetOwnerState([]string{"not comparable"})
	cache.detach(e)
	if got, want := e.Failures(), (Failures{FirstFailure: 1, WorkerLost: 2, Incomplete: 3}); got != want || e.OwnerState() == nil {
		t.Errorf("got %+v and the owner state %v, want %+v and the state that was set", got, e.OwnerState(), want)
	}

	e.SetOwnerState(nil)
	s.apply(&record{kind: kindRewrite, to: []recipient{{key: 1, meta: meta}}})
	if e.extension != nil {
		t.Errorf("got the extension %+v after all its fields were reset, want none", e.extension)
	}
}
