package cli

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

func TestBench_TimeoutReportsTimeWaited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		err := new(bench).await(t.Context(), 2)
		want := "2 messages were stored but not handled within " + time.Since(began).String()
		if protocol.CodeOf(err) != protocol.CodeTimeout || !strings.HasSuffix(err.Error(), want) {
			t.Errorf("got %v, want TIMEOUT: %s", err, want)
		}
	})
}

func TestBench_InterruptIsNotTimeout(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := new(bench).await(ctx, 1); !errors.Is(err, context.Canceled) {
		t.Errorf("got %v, want %v", err, context.Canceled)
	}
}
