package main

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
)

const (
	sustainedScenario = "sustained"
	sustainedPeriods  = 10

	firstPeriodRow = "first period"
	lastPeriodRow  = "tenth period"
)

var sustainedRows = []row{{firstPeriodRow, "/s"}, {lastPeriodRow, "/s"}, {"slowest period", "/s"}, {peakRow, "MiB"}}

// sustained runs smallWindow blocking publishers without a pause, and measures the rate of handled messages in each
// period.
func sustained(ctx context.Context, m *measurement, mesh *meshBroker) ([]float64, error) {
	messages := newTally(maxMessages)
	if err := mesh.work(ctx, work{queues: 1, handle: messages.handle}); err != nil {
		return nil, err
	}
	rates := make([]float64, sustainedPeriods)
	_, err := m.timed(ctx, func() (int, error) {
		var isOver atomic.Bool
		callers, running := errgroup.WithContext(ctx)
		for range smallWindow {
			callers.Go(func() (err error) {
				for err == nil && !isOver.Load() {
					err = mesh.publishBlocking(running, messages.next())
				}
				return err
			})
		}
		err := sleep(running, m.settings.Warmup)
		for i := 0; i < len(rates) && err == nil; i++ {
			before, began := messages.handled.Load(), time.Now()
			err = sleep(running, m.settings.Period)
			rates[i] = float64(messages.handled.Load()-before) / time.Since(began).Seconds()
		}
		isOver.Store(true)
		if err := errors.Join(callers.Wait(), ctx.Err()); err != nil {
			return 0, err
		}
		return int(messages.sent.Load()), awaitRemaining(ctx, mesh, 0, 0)
	})
	if err != nil {
		return nil, err
	}
	return []float64{rates[0], rates[len(rates)-1], slices.Min(rates), float64(m.cost.Server.PeakRSS) / 1024}, messages.check()
}

// tally numbers and verifies any number of messages in constant memory. Messages whose numbers differ by a multiple
// of len(balances) share a balance.
type tally struct {
	sent, handled atomic.Uint64
	balances      []atomic.Int32 // publishes minus handler calls
}

func newTally(size int) *tally { return &tally{balances: make([]atomic.Int32, size)} }

// next returns the payload of a new message.
func (t *tally) next() []byte {
	payload := make([]byte, 128)
	binary.LittleEndian.PutUint64(payload, t.sent.Add(1)-1)
	t.balanceOf(payload).Add(1)
	return payload
}

func (t *tally) handle(payload []byte) outcome {
	t.balanceOf(payload).Add(-1)
	t.handled.Add(1)
	return done
}

func (t *tally) balanceOf(payload []byte) *atomic.Int32 {
	return &t.balances[binary.LittleEndian.Uint64(payload)%uint64(len(t.balances))]
}

// check returns an error if a message was lost or duplicated.
func (t *tally) check() error {
	for i := range t.balances {
		if n := t.balances[i].Load(); n != 0 {
			return fmt.Errorf("message %d (modulo %d) was handled %d times, not once", i, len(t.balances), 1-n)
		}
	}
	return nil
}
