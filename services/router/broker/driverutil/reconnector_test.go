package driverutil_test

import (
	"context"
	"errors"
	"io"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// startReconnector runs a reconnector whose connections are the numbers of their dials. Dials 2 to 4
// fail. Sending to the returned channel loses the connection.
func startReconnector(t *testing.T, eager bool) (*driverutil.Reconnector[int], chan<- error) {
	t.Helper()
	lose, dials := make(chan error), 0
	r := &driverutil.Reconnector[int]{Eager: eager, OnConnect: func(int) {}, OnError: func(error, bool) {}}
	r.Dial = func(context.Context) (int, error) {
		dials++
		if dials >= 2 && dials <= 4 {
			return 0, io.ErrUnexpectedEOF
		}
		return dials, nil
	}
	r.Watch = func(ctx context.Context, _ int) error {
		select {
		case err := <-lose:
			return err
		case <-ctx.Done():
			return nil
		}
	}
	var running sync.WaitGroup
	running.Go(func() { r.Run(t.Context()) })
	t.Cleanup(running.Wait)
	return r, lose
}

func TestReconnector_RedialsWithBackoff(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		eager   bool
		cause   error
		maxWait time.Duration // jitter shortens it by up to half
	}{{false, io.EOF, 1500 * time.Millisecond}, {true, io.ErrUnexpectedEOF, 700 * time.Millisecond}} {
		synctest.Test(t, func(t *testing.T) {
			r, lose := startReconnector(t, c.eager)
			lose <- io.EOF
			synctest.Wait()
			if _, err := r.Current(); !errors.Is(err, c.cause) {
				t.Errorf("eager = %v: got %v after the loss, want %v", c.eager, err, c.cause)
			}
			start := time.Now()
			conn, err := r.Await(t.Context(), func(int) bool { return true })
			if wait := time.Since(start); conn != 5 || err != nil || r.Epoch.Load() != 2 || wait > c.maxWait || wait < c.maxWait/2 {
				t.Errorf("eager = %v: got connection %d, %v in epoch %d after %v, want 5, nil in epoch 2 after at most %v", c.eager, conn, err, r.Epoch.Load(), wait, c.maxWait)
			}
		})
	}
}

func TestReconnector_ClosesInitialConnectionAfterCancel(t *testing.T) {
	t.Parallel()
	closed := 0
	r := &driverutil.Reconnector[int]{OnConnect: func(int) {}, Watch: func(_ context.Context, conn int) error { closed = conn; return nil }}
	r.Set(7)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	r.Run(ctx)
	if closed != 7 {
		t.Errorf("got closed connection %d, want 7", closed)
	}
}
