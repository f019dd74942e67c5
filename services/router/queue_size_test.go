package router

import (
	"reflect"
	"testing"
)

// A mesh with 500,000 queues must fit in 1 GiB. The limit is an allocator size class.
func TestQueue_StaysSmall(t *testing.T) {
	t.Parallel()
	const limit = 384
	if got := reflect.TypeFor[queue]().Size(); got > limit {
		t.Errorf("got %d bytes per queue, want at most %d; move rarely used fields into a lazy struct", got, limit)
	}
}
