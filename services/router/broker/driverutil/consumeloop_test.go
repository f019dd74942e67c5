package driverutil

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

func TestConsumeLoop_ReportsErrorUntilSessionIsStable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		refused := errors.New("refused")
		acceptsAt := time.Now().Add(time.Minute)
		loop := NewConsumeLoop(t.Context(), slog.New(slog.DiscardHandler), "q")
		loop.SetPrefetch(1, driver.QueueSpec{}, driver.QueueSpec{})
		go loop.Run(func(ctx context.Context) error {
			Sleep(ctx, time.Second)
			if time.Now().Before(acceptsAt) {
				return refused
			}
			<-ctx.Done()
			return nil
		})
		defer loop.Wait()
		defer loop.Stop()
		for Sleep(t.Context(), 1100*time.Millisecond) && time.Now().Before(acceptsAt) {
			if err := loop.Err(); !errors.Is(err, refused) {
				t.Fatalf("got %v while sessions fail, want %v", err, refused)
			}
		}
		Sleep(t.Context(), maxBackoff+stableAge)
		if err := loop.Err(); err != nil {
			t.Errorf("got %v during a stable session, want nil", err)
		}
	})
}
