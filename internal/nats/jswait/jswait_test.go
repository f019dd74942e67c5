package jswait_test

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/nats/jswait"
)

func TestEnsure_RetriesOnlyTransientErrors(t *testing.T) {
	attempts := 0
	resource, err := jswait.Ensure(t.Context(), nil, func(context.Context) (string, error) {
		attempts++
		if attempts < 3 {
			return "", nats.ErrNoResponders
		}
		return "made", nil
	})
	if resource != "made" || err != nil || attempts != 3 {
		t.Errorf("got %q, %v after %d attempts, want success after 3", resource, err, attempts)
	}
	broken := errors.New("broken")
	attempts = 0
	if _, err := jswait.Ensure(t.Context(), nil, func(context.Context) (string, error) { attempts++; return "", broken }); !errors.Is(err, broken) || attempts != 1 {
		t.Errorf("got %v after %d attempts, want the error after 1", err, attempts)
	}
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := jswait.Ensure(ended, nil, func(context.Context) (string, error) { return "", nats.ErrNoResponders }); !errors.Is(err, nats.ErrNoResponders) {
		t.Errorf("canceled context: got %v, want ErrNoResponders", err)
	}
}

func TestEnsure_OutlastsLongOutageAndLogsWhy(t *testing.T) {
	for name, failure := range map[string]error{
		"no leader":       &jetstream.APIError{ErrorCode: 10008, Description: "temporarily unavailable"},
		"too few servers": &jetstream.APIError{ErrorCode: 10005, Description: "no suitable peers"},
		"no reply":        context.DeadlineExceeded,
		"reconnecting":    nats.ErrReconnectBufExceeded,
	} {
		synctest.Test(t, func(t *testing.T) {
			var logged strings.Builder
			recovers := time.Now().Add(10 * time.Minute)
			_, err := jswait.Ensure(t.Context(), slog.New(slog.NewTextHandler(&logged, nil)), func(context.Context) (string, error) {
				if time.Now().Before(recovers) {
					return "", failure
				}
				return "", nil
			})
			if n := strings.Count(logged.String(), failure.Error()); err != nil || n != 60 {
				t.Errorf("%s: got %v and %d log lines with the cause, want success and 60", name, err, n)
			}
		})
	}
}

func TestEnsure_CompletesOnSlowCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		_, err := jswait.Ensure(ctx, nil, func(ctx context.Context) (string, error) {
			select {
			case <-time.After(6 * time.Second):
				return "", nil
			case <-ctx.Done():
				return "", ctx.Err()
			}
		})
		if err != nil {
			t.Errorf("got %v for an operation that takes 6 s, want success within a minute", err)
		}
	})
}
