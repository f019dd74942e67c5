package main

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"path/filepath"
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
	besideFreshRow = "then beside a fresh mesh"
	freshMeshRow   = "the fresh mesh"
)

var sustainedRows = []row{
	{firstPeriodRow, "/s"}, {lastPeriodRow, "/s"}, {"slowest period", "/s"}, {peakRow, "MiB"}, {besideFreshRow, "/s"}, {freshMeshRow, "/s"},
}

// sustained runs smallWindow blocking publishers without a pause, and measures the rate of handled messages in each
// period. In one more period, a fresh mesh has the same load at the same time. That comparison does not depend on
// changes in the machine's speed.
func sustained(ctx context.Context, m *measurement, mesh *meshBroker) ([]float64, error) {
	var rates, sideBySide []float64
	messages := newTally(maxMessages)
	_, err := m.timed(ctx, func() (int, error) {
		err := publishDuring(ctx, mesh, messages, func(ctx context.Context) error {
			err := sleep(ctx, m.settings.Warmup)
			for err == nil && len(rates) < sustainedPeriods {
				var rate []float64
				rate, err = handledRates(ctx, m.settings.Period, messages)
				rates = append(rates, rate...)
			}
			if err == nil {
				sideBySide, err = ratesBesideFreshMesh(ctx, m, messages)
			}
			return err
		})
		return int(messages.sent.Load()), err
	})
	if err != nil {
		return nil, err
	}
	return append([]float64{rates[0], rates[len(rates)-1], slices.Min(rates), float64(m.cost.Server.PeakRSS) / 1024}, sideBySide...), nil
}

// ratesBesideFreshMesh returns the rate of messages, and that of the same load on a fresh mesh, during one period.
func ratesBesideFreshMesh(ctx context.Context, m *measurement, messages *tally) (rates []float64, err error) {
	second, err := startServer(ctx, m.system, filepath.Dir(m.server.dir))
	if err != nil {
		return nil, err
	}
	defer second.stop()
	fresh, freshMessages := &meshBroker{url: second.url}, newTally(maxMessages)
	defer func() { err = errors.Join(err, fresh.close(ctx)) }()
	if err := fresh.start(ctx); err != nil {
		return nil, err
	}
	err = publishDuring(ctx, fresh, freshMessages, func(ctx context.Context) (err error) {
		if err = sleep(ctx, m.settings.Warmup); err == nil {
			rates, err = handledRates(ctx, m.settings.Period, messages, freshMessages)
		}
		return err
	})
	return rates, err
}

// publishDuring runs a worker and smallWindow blocking publishers until f returns, and then verifies the messages.
func publishDuring(ctx context.Context, mesh *meshBroker, messages *tally, f func(context.Context) error) error {
	if err := mesh.work(ctx, work{queues: 1, handle: messages.handle}); err != nil {
		return err
	}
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
	err := f(running)
	isOver.Store(true)
	if err := errors.Join(callers.Wait(), err); err != nil {
		return err
	}
	if err := awaitRemaining(ctx, mesh, 0, 0); err != nil {
		return err
	}
	return messages.check()
}

// handledRates returns the handled messages per second of each tally during the same period.
func handledRates(ctx context.Context, period time.Duration, tallies ...*tally) (rates []float64, err error) {
	before, began := make([]uint64, len(tallies)), time.Now()
	for i, t := range tallies {
		before[i] = t.handled.Load()
	}
	err = sleep(ctx, period)
	for i, t := range tallies {
		rates = append(rates, float64(t.handled.Load()-before[i])/time.Since(began).Seconds())
	}
	return rates, err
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
