package harness

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// SplitInTwo returns a handler that emits its payload to route twice, with the suffixes 0 and 1, within a join.
func SplitInTwo(route, joinRoute string) client.Handler {
	return func(_ context.Context, d *client.Delivery) error {
		return d.After(joinRoute, nil, func(j *client.Join) error {
			return errors.Join(j.Emit(route, []byte(string(d.Data)+"0")), j.Emit(route, []byte(string(d.Data)+"1")))
		})
	}
}

// ListResults handles a join. Its result is the sorted list of the members' results, such as "[a b]".
func ListResults(ctx context.Context, d *client.Delivery) error {
	var all []string
	for result, err := range d.Results(ctx) {
		if err != nil {
			return err
		}
		all = append(all, string(result.Data))
	}
	slices.Sort(all)
	d.SetResult(fmt.Append(nil, all))
	return nil
}

// CheckLost fails the test unless an execution has failed because of exactly n lost items.
func CheckLost(t testing.TB, got client.ExecutionStatus, n int64) {
	t.Helper()
	hasOtherKind := slices.ContainsFunc(got.Failures, func(f protocol.FailedItem) bool { return f.Kind != protocol.FailureLost })
	if got.State != protocol.ExecutionFailed || got.Failed != n || len(got.Failures) == 0 || hasOtherKind {
		t.Errorf("got %+v, want a failure with %d lost items", got, n)
	}
}
