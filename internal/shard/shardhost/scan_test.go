package shardhost_test

import (
	"context"
	"errors"
	"slices"
	"testing"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
)

func TestScan_TakesBoundedSteps(t *testing.T) {
	var steps []int
	exec := func(_ context.Context, f func()) error {
		steps = append(steps, 0)
		f()
		return nil
	}
	err := shardhost.Scan(t.Context(), exec, slices.Values(make([]int, 2*shardhost.StepSize+1)), func(int) bool {
		steps[len(steps)-1]++
		return true
	})
	if want := []int{shardhost.StepSize, shardhost.StepSize, 1}; err != nil || !slices.Equal(steps, want) {
		t.Errorf("got the steps %v and %v, want %v", steps, err, want)
	}
}

func TestScan_IgnoresAbandonedStep(t *testing.T) {
	var abandoned func()
	exec := func(_ context.Context, f func()) error {
		abandoned = f
		return context.Canceled
	}
	visited := 0
	err := shardhost.Scan(t.Context(), exec, slices.Values([]int{1}), func(int) bool {
		visited++
		return true
	})
	abandoned()
	if visited > 0 || !errors.Is(err, context.Canceled) {
		t.Errorf("got %d visits and %v, want none and %v", visited, err, context.Canceled)
	}
}
