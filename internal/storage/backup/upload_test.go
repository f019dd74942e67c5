package backup

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"
)

func TestUpload_WaitsForServerSubscription(t *testing.T) {
	for delay, want := range map[time.Duration]error{0: nil, time.Second: nil, time.Hour: nats.ErrNoResponders} {
		synctest.Test(t, func(t *testing.T) {
			subscribed, received := time.Now().Add(delay), 0
			send := sendFunc(func([]byte) error {
				if time.Now().Before(subscribed) {
					return nats.ErrNoResponders
				}
				received++
				return nil
			})
			err := send.awaitingSubscription(t.Context())([]byte("chunk"))
			if !errors.Is(err, want) || (err == nil) != (received == 1) {
				t.Errorf("subscription after %v: got %v and %d chunks, want %v and one chunk on success", delay, err, received, want)
			}
		})
	}
}
