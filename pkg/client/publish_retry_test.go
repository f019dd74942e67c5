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
			c: &Client{}, m: Message{DedupID: tc.id}, deadline: time.Now().Add(time.Hour),
			generatedID: tc.generated, maybeStored: tc.maybeStored,
		}
		if got := r.shouldRetry(t.Context(), full); got != tc.want {
			t.Errorf("%s: shouldRetry() = %v, want %v", name, got, tc.want)
		}
	}
}
