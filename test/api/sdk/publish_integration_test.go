//go:build integration

package sdk_test

import (
	"context"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// TestPublish_InDoubtAttemptYieldsTimeout checks that Publish returns TIMEOUT once any attempt may
// have stored the message. The rejections of later attempts must not make Publish report that
// nothing was stored.
func TestPublish_InDoubtAttemptYieldsTimeout(t *testing.T) {
	s := startFakeMesh(t)
	c := s.connect()
	attempts := 0
	s.onPublish(func(m *nats.Msg) {
		attempts++
		if attempts == 2 {
			respondError(m, errInDoubt)
			return
		}
		respondError(m, protocol.Errorf(protocol.CodeUnavailable, "nothing was stored"))
	})
	for _, want := range []protocol.Code{protocol.CodeTimeout, protocol.CodeUnavailable} {
		ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
		_, err := c.Publish(ctx, queue, nil)
		cancel()
		wantCode(t, err, want)
		if attempts < 3 {
			t.Errorf("got only %d attempts, ending in %v", attempts, err)
		}
		attempts = 100 // Skip past attempt 2, the only one whose result is unknown.
	}
}
