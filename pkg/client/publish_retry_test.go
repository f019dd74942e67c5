package client

import (
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// If the deduplication table is full, a publish is repeated without its id only if that cannot
// store the message twice.
func TestPublishRetry_DropsDedupIDOnlyIfSafe(t *testing.T) {
	t.Parallel()
	full := protocol.Errorf(protocol.CodeLimitExceeded, "too many deduplication IDs")
	for name, tc := range map[string]struct {
		id                     string
		generated, maybeStored bool
		want                   bool
	}{
		"generated id":                  {id: "id", generated: true, want: true},
		"caller's id":                   {id: "id"},
		"id already dropped":            {generated: true},
		"earlier attempt may be stored": {id: "id", generated: true, maybeStored: true},
	} {
		r := publishRetry{
			c: &Client{lifetime: t.Context()}, m: Message{DedupID: tc.id}, deadline: time.Now().Add(time.Hour),
			generatedID: tc.generated, maybeStored: tc.maybeStored,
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
				generatedID: true, maybeStored: true,
			}
			if got := r.shouldRetry(t.Context(), protocol.Errorf(code, "no reply")); got != want {
				t.Errorf("%s with id %q: shouldRetry() = %v, want %v", code, id, got, want)
			}
		}
	}
}
