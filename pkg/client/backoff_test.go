package client

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func TestBackOff_DoublesUpToLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var got []time.Duration
		for delay := time.Second; len(got) < 4; {
			began := time.Now()
			delay = backOff(t.Context(), delay, 3*time.Second)
			got = append(got, time.Since(began))
		}
		if want := []time.Duration{time.Second, 2 * time.Second, 3 * time.Second, 3 * time.Second}; !slices.Equal(got, want) {
			t.Errorf("got sleeps %v, want %v", got, want)
		}
	})
}

func TestBackOff_EndsWithContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		began := time.Now()
		backOff(ctx, time.Hour, time.Hour)
		if got := time.Since(began); got != time.Second {
			t.Errorf("got a sleep of %v, want 1s", got)
		}
	})
}
