package client

import (
	"context"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

func TestAwaitExecution_OutlastsOutageAndWarnsOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var warnings []string
		start := time.Now()
		got, err := awaitExecution(t.Context(), nil, func(wait time.Duration) (ExecutionStatus, error) {
			waitFor(t.Context(), nil, wait)
			switch elapsed := time.Since(start); {
			case elapsed < time.Second:
				return ExecutionStatus{Execution: "e", Warnings: []string{"starting"}}, nil
			case elapsed < time.Minute:
				return ExecutionStatus{Execution: "e", Warnings: []string{"paused"}}, nil
			case elapsed < time.Hour:
				return ExecutionStatus{}, protocol.Errorf(protocol.CodeUnavailable, "outage")
			}
			return ExecutionStatus{Execution: "e", Finished: true, Dead: 1}, nil
		}, func(warning string) { warnings = append(warnings, warning) })
		if want := []string{"paused", "outage"}; err != nil || got.Dead != 1 || !slices.Equal(warnings, want) {
			t.Errorf("got %+v, %v and the warnings %q, want one dead letter and %q", got, err, warnings, want)
		}
	})
}

func TestAwaitExecution_ExplainsTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		got, err := awaitExecution(ctx, nil, func(time.Duration) (ExecutionStatus, error) {
			signals := []protocol.AwaitedSignal{{Name: "approval"}, {Name: "approval"}}
			return ExecutionStatus{Execution: "e", Ready: 2, Warnings: []string{"paused"}, Signals: signals}, nil
		}, func(string) {})
		if protocol.CodeOf(err) != protocol.CodeTimeout || !strings.HasSuffix(err.Error(), `2 ready, 0 in flight, 0 delayed, 0 in handover; paused; it waits for the signal "approval"`) || got.Ready != 2 {
			t.Errorf("got %+v and %v, want the latest status and a TIMEOUT that describes it", got, err)
		}
	})
}

func TestAwaitExecution_FailsIfFirstRequestFails(t *testing.T) {
	_, err := awaitExecution(t.Context(), nil, func(time.Duration) (ExecutionStatus, error) {
		return ExecutionStatus{}, protocol.Errorf(protocol.CodeUnavailable, "no responders")
	}, nil)
	if protocol.CodeOf(err) != protocol.CodeUnavailable {
		t.Errorf("got %v, want UNAVAILABLE", err)
	}
}

func TestAwaitExecution_ContinuesFromKnownStatus(t *testing.T) {
	for isFinished, want := range map[bool][]time.Duration{false: {firstWait}, true: {0}} {
		var waits []time.Duration
		got, err := awaitExecution(t.Context(), &ExecutionStatus{Finished: isFinished}, func(wait time.Duration) (ExecutionStatus, error) {
			waits = append(waits, wait)
			return ExecutionStatus{Finished: true, Result: []byte("6")}, nil
		}, nil)
		if err != nil || string(got.Result) != "6" || !slices.Equal(waits, want) {
			t.Errorf("finished %t: got the result %q, %v and the waits %v, want 6 and %v", isFinished, got.Result, err, waits, want)
		}
	}
}

func TestAwaitExecution_ExplainsEarlyTimeoutAfterMinimalStatus(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), firstWait/10)
		defer cancel()
		_, err := awaitExecution(ctx, &ExecutionStatus{Execution: "e"}, func(wait time.Duration) (ExecutionStatus, error) {
			waitFor(ctx, nil, wait)
			return ExecutionStatus{Execution: "e", Ready: 2, Warnings: []string{"no consumer"}}, ctx.Err()
		}, func(string) {})
		if protocol.CodeOf(err) != protocol.CodeTimeout || !strings.Contains(err.Error(), "2 ready") || !strings.Contains(err.Error(), "no consumer") {
			t.Errorf("got %v, want TIMEOUT with the counts and the warning", err)
		}
	})
}

func TestAwaitExecution_ReportsOutageAfterStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, err := awaitExecution(ctx, &ExecutionStatus{Execution: "e"}, func(time.Duration) (ExecutionStatus, error) {
			<-ctx.Done()
			return ExecutionStatus{}, ctx.Err()
		}, nil)
		if protocol.CodeOf(err) != protocol.CodeTimeout || !strings.Contains(err.Error(), "no status of execution e has arrived") {
			t.Errorf("got %v, want a TIMEOUT that reports the missing reply", err)
		}
	})
}
