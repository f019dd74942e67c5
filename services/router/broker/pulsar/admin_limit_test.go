//go:build !no_pulsar

package pulsar

import (
	"context"
	"errors"
	"net/http"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func TestRequestLimit_KeepsSlotsOfRequestsWhoseCallersLeft(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newRequestLimit([]string{"slow", "other"})
		defer l.close(t.Context())
		var sent, abandoned atomic.Int64
		hang := func(ctx context.Context) response {
			sent.Add(1)
			<-ctx.Done()
			abandoned.Add(1)
			return response{err: ctx.Err()}
		}
		for range 100 {
			ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
			if r := l.do(ctx, "slow", hang); !errors.Is(r.err, context.DeadlineExceeded) {
				t.Fatalf("got %+v, want a timeout", r)
			}
			cancel()
		}
		if sent.Load() != maxAdminRequests || abandoned.Load() != 0 {
			t.Errorf("got %d requests and %d closed connections, want %d and none", sent.Load(), abandoned.Load(), maxAdminRequests)
		}
		answer := func(context.Context) response { return response{status: http.StatusOK} }
		if r := l.do(t.Context(), "other", answer); r.status != http.StatusOK {
			t.Errorf("another address: got %+v, want its response", r)
		}
		<-time.After(abandonTimeout)
		if r := l.do(t.Context(), "slow", answer); r.status != http.StatusOK {
			t.Errorf("after %v: got %+v, want a response", abandonTimeout, r)
		}
	})
}
