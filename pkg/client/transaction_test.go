package client

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/waybill-mq/waybill/pkg/scope"
)

// The mesh refuses a message id whose time is in the future, and by then the transaction has committed.
func TestPublishTx_IDFollowsClockThatWasSetBack(t *testing.T) {
	check := func(t *testing.T) {
		t.Helper()
		exec := func(context.Context, string, ...any) (int, error) { return 1, nil }
		before := time.Now().Truncate(time.Millisecond)
		handle, err := PublishTx(t.Context(), exec, Queue("run", "route"), nil)
		if err != nil {
			t.Fatal(err)
		}
		_, id, err := scope.ParseHandle(handle)
		if got := time.Unix(id.Time().UnixTime()); err != nil || id.Version() != 7 || got.Before(before) || time.Until(got) > time.Second {
			t.Errorf("got the handle %s with the time %v and the error %v, want a UUID of version 7 with the time %v", handle, got, err, before)
		}
	}
	check(t)
	synctest.Test(t, check) // its clock starts in the year 2000
}
