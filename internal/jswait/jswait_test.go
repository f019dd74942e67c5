package jswait_test

import (
	"context"
	"errors"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/jswait"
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
