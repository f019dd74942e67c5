package dlq

import (
	"context"
	"errors"
	"sync"
	"testing"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
)

func TestScan_LimitsRunningFiltersPerApplication(t *testing.T) {
	matches := func(ctx context.Context, application string) (bool, error) {
		s, err := newScan(nil, wire.DLQSelector{Applications: wire.Applications{application}, Filter: []byte(`{"input.a": {"$eq": 1}}`)}, "")
		if err != nil {
			t.Fatal(err)
		}
		return s.matches(ctx, &scanItem{message: &message.Message{Body: []byte(`{"a": 1}`)}})
	}
	var running sync.WaitGroup
	started, release := make(chan struct{}), make(chan struct{})
	for range maxRunningFilters {
		running.Go(func() {
			_ = runningFilters.run(t.Context(), wire.Applications{"busy"}, func() { started <- struct{}{}; <-release })
		})
		<-started
	}

	cancelled, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := matches(cancelled, "busy"); !errors.Is(err, context.Canceled) {
		t.Errorf("without a free slot: got error %v, want %v", err, context.Canceled)
	}
	if got, err := matches(t.Context(), "idle"); !got || err != nil {
		t.Errorf("another application: got %t, %v, want a match", got, err)
	}
	close(release)
	running.Wait()
	if got, err := matches(t.Context(), "busy"); !got || err != nil {
		t.Errorf("with a free slot: got %t, %v, want a match", got, err)
	}
}
