package client

import (
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// If a shard has no room for a publish slot, the publish is repeated without it only if that cannot
// store the message twice.
func TestPublishRetry_DropsSlotOnlyIfSafe(t *testing.T) {
	t.Parallel()
	full := protocol.Errorf(protocol.CodeLimitExceeded, "too many deduplication IDs")
	for name, tc := range map[string]struct {
		id          string
		number      uint64
		maybeStored bool
		want        bool
	}{
		"slot":                          {number: 1, want: true},
		"caller's id":                   {id: "id"},
		"slot already dropped":          {},
		"earlier attempt may be stored": {number: 1, maybeStored: true},
	} {
		r := publishRetry{
			c: &Client{lifetime: t.Context()}, m: Message{DedupID: tc.id}, deadline: time.Now().Add(time.Hour),
			slot: clientwire.PublishSlot{Number: tc.number}, maybeStored: tc.maybeStored,
		}
		if got := r.shouldRetry(t.Context(), full); got != tc.want {
			t.Errorf("%s: shouldRetry() = %v, want %v", name, got, tc.want)
		}
	}
}

func TestPublishRetry_StopsAfterUnknownResultWithoutDedupID(t *testing.T) {
	t.Parallel()
	for _, code := range []protocol.Code{protocol.CodeTimeout, protocol.CodeUnavailable} {
		for id, want := range map[string]bool{"id": true, "": false} {
			r := publishRetry{
				c: &Client{lifetime: t.Context()}, m: Message{DedupID: id}, deadline: time.Now().Add(time.Hour),
				maybeStored: true,
			}
			if got := r.shouldRetry(t.Context(), protocol.Errorf(code, "no reply")); got != want {
				t.Errorf("%s with id %q: shouldRetry() = %v, want %v", code, id, got, want)
			}
		}
	}
}
