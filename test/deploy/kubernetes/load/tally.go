package main

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"time"
)

// tally compares confirmed messages with delivered ones. It is safe for concurrent use.
type tally struct {
	mu                          sync.Mutex
	delivered, missing          map[string]bool // by id
	confirmed, failed, repeated int
	slowest                     time.Duration
}

func newTally() *tally { return &tally{delivered: map[string]bool{}, missing: map[string]bool{}} }

func (t *tally) addRequest(id string, duration time.Duration, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if err != nil {
		t.failed++
		return
	}
	t.confirmed++
	t.slowest = max(t.slowest, duration)
	if !t.delivered[id] {
		t.missing[id] = true
	}
}

func (t *tally) addDelivery(id string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.delivered[id] {
		t.repeated++
	}
	t.delivered[id] = true
	delete(t.missing, id)
}

func (t *tally) isComplete() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.missing) == 0
}

// verify waits up to deliveryTimeout for the confirmed messages, and logs the totals.
func (t *tally) verify(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, deliveryTimeout)
	defer cancel()
	for ticks := time.Tick(requestInterval); !t.isComplete() && ctx.Err() == nil; {
		<-ticks
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	slog.Info("totals", "confirmed", t.confirmed, "failed", t.failed, "missing", len(t.missing), "repeated", t.repeated, "slowest", t.slowest)
	if len(t.missing) > 0 || t.failed > 0 && !*allowFailures {
		return fmt.Errorf("%d requests failed, and %d confirmed messages were not delivered", t.failed, len(t.missing))
	}
	return nil
}
