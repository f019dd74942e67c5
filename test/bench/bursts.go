package main

import (
	"context"
	"slices"
	"sync/atomic"
	"time"
)

// Rows of the bursts scenario.
const (
	freshRow       = "p99, fresh mesh"
	worstBurstRow  = "p99 after the worst burst"
	medianBurstRow = "p99 after the median burst"
)

var burstRows = []row{{freshRow, "ms"}, {worstBurstRow, "ms"}, {medianBurstRow, "ms"}}

const (
	// burstCycles is the number of bursts on one mesh. Deferred work, such as compaction, affects only later ones.
	burstCycles = 5
	// smallPerLarge is the number of small messages in a burst for each large one.
	smallPerLarge = 25
)

// bursts measures the p99 latency at latencyRate on a fresh mesh, and again as soon as each burst has been settled.
func bursts(ctx context.Context, m *measurement) ([]float64, error) {
	f := newFlow(m.broker, 1, 128)
	var recording atomic.Pointer[samples] // nil during a burst
	err := f.work(ctx, nil, func(c call) outcome {
		if times := recording.Load(); times != nil {
			times.add(c.age)
		}
		return done
	})
	if err != nil {
		return nil, err
	}
	p99 := func(d time.Duration) (float64, error) {
		f.size = 128
		recording.Store(new(samples))
		if err := f.publishPaced(ctx, 0, latencyRate, d); err != nil {
			return 0, err
		}
		err := f.finish(ctx, 1)
		return recording.Swap(nil).at(0.99), err
	}
	if _, err := p99(m.settings.Warmup); err != nil {
		return nil, err
	}
	fresh, err := p99(m.settings.Publish)
	if err != nil {
		return nil, err
	}
	warm, after := f.sent, make([]float64, burstCycles)
	_, err = m.timed(ctx, func() (_ int, err error) {
		for i := 0; i < burstCycles && err == nil; i++ {
			if err = sendBurst(ctx, f, m.settings.Burst); err == nil {
				after[i], err = p99(m.settings.Publish)
			}
		}
		return f.sent - warm, err
	})
	return []float64{fresh, slices.Max(after), median(after)}, err
}

// sendBurst publishes n small messages and then the large ones, and waits until all are settled.
func sendBurst(ctx context.Context, f *flow, n int) error {
	for _, part := range []struct{ messages, size, window int }{{n, 128, window}, {n / smallPerLarge, largePayload, smallWindow}} {
		f.size = part.size
		if err := setWindow(f.broker, part.window); err != nil {
			return err
		}
		if err := f.publishMany(ctx, part.messages); err != nil {
			return err
		}
	}
	return f.finish(ctx, 1)
}
