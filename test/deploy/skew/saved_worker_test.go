//go:build integration

package skew_test

import (
	"context"
	"fmt"
	"slices"
	"testing"

	"github.com/waybill-mq/waybill/test/deploy/skew/backlog"
	"github.com/waybill-mq/waybill/test/harness"
)

// savedWorker serves the application of one format level, and checks the calls of its handlers.
type savedWorker struct {
	test *testing.T
	base backlog.Base
	stop func() error
}

func newSavedWorker(t *testing.T, base backlog.Base) *savedWorker {
	t.Cleanup(func() { must(t, base.Close(context.Background())) })
	return &savedWorker{test: t, base: base}
}

func (w *savedWorker) serve() {
	w.stop = w.base.Serve(w.test.Context())
	w.test.Cleanup(func() { must(w.test, w.stop()) })
}

// drain stops the application, and requires that its handlers have made no further calls.
func (w *savedWorker) drain() {
	must(w.test, w.stop())
	must(w.test, w.base.Close(w.test.Context()))
	if len(w.base.Calls) > 0 {
		w.test.Errorf("got the further call %q, want none", <-w.base.Calls)
	}
}

// expectCalls requires that the next calls of handlers are exactly these, in any order.
func (w *savedWorker) expectCalls(want ...string) {
	w.test.Helper()
	for missing := slices.Clone(want); len(missing) > 0; {
		call := harness.Receive(w.test, fmt.Sprintf("the calls %q", missing), w.base.Calls)
		i := slices.Index(missing, call)
		if i < 0 {
			w.test.Fatalf("got the call %q, want one of %q", call, missing)
		}
		missing = slices.Delete(missing, i, i+1)
	}
}
