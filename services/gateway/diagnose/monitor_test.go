package diagnose

import (
	"context"
	"errors"
	"reflect"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

var errOutage = protocol.Errorf(protocol.CodeUnavailable, "outage")

func TestMonitor_ReportsCachedTargetsDuringOutage(t *testing.T) {
	m := NewMonitor(Options{})
	m.diagnose = func(context.Context) (*Report, error) { return nil, errOutage }
	m.listTargets = func(context.Context) (*Report, error) { return &Report{Lines: []Line{{Route: "r", OK: true}}}, nil }
	if _, err := m.Diagnose(t.Context()); !errors.Is(err, errOutage) {
		t.Errorf("without cached targets: got %v, want %v", err, errOutage)
	}
	m.Refresh(t.Context())
	m.listTargets = m.diagnose
	m.Refresh(t.Context())
	got, err := m.Diagnose(t.Context())
	if want := (&Report{Lines: []Line{{Route: "r", Error: errOutage}}}); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, %v, want %+v", got, err, want)
	}
}

func TestMonitor_LimitsConcurrentRuns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := NewMonitor(Options{})
		m.diagnose = func(context.Context) (*Report, error) {
			<-time.After(time.Minute)
			return &Report{}, nil
		}
		var wg sync.WaitGroup
		for range maxConcurrentRuns {
			wg.Go(func() { _, _ = m.Diagnose(t.Context()) })
		}
		synctest.Wait()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := m.Diagnose(ctx); protocol.CodeOf(err) != protocol.CodeTimeout {
			t.Errorf("while all slots are taken: got %v, want TIMEOUT", err)
		}
		if _, err := m.Diagnose(t.Context()); err != nil {
			t.Errorf("after waiting for a slot: got %v, want no error", err)
		}
		wg.Wait()
	})
}

func TestMonitor_PacesRefreshes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, start := NewMonitor(Options{}), time.Now()
		var got []float64
		m.listTargets = func(context.Context) (*Report, error) {
			got = append(got, time.Since(start).Seconds())
			switch len(got) {
			case 1:
				return nil, errOutage // retried after the minimum pause
			case 3:
				<-time.After(time.Second) // a slow refresh lengthens the pause
				m.Invalidate()
				m.Invalidate()
			}
			return &Report{}, nil
		}
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
		defer cancel()
		m.Refresh(ctx)
		m.Run(ctx)
		if want := []float64{0, 5, 70, 91}; !slices.Equal(got, want) {
			t.Errorf("got refreshes at %v s, want %v", got, want)
		}
	})
}
