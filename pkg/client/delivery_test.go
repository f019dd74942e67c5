package client

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

func TestOutcomeOf_MapsHandlerErrors(t *testing.T) {
	t.Parallel()
	failure := errors.New("bad input")
	for name, tc := range map[string]struct {
		err      error
		stopping bool
		want     settlement
	}{
		"nil":                   {nil, false, settlement{outcome: protocol.Acknowledged}},
		"error":                 {failure, false, settlement{outcome: protocol.Failed, text: "bad input"}},
		"retry after":           {RetryAfter(failure, time.Minute), false, settlement{outcome: protocol.Failed, text: "bad input", after: time.Minute}},
		"reject":                {Reject(failure), false, settlement{outcome: protocol.Rejected, text: "bad input"}},
		"reject nil":            {Reject(nil), false, settlement{outcome: protocol.Rejected, text: "rejected"}},
		"wrapped reject":        {fmt.Errorf("parse: %w", Reject(failure)), false, settlement{outcome: protocol.Rejected, text: "parse: bad input" + clientwire.StackSeparator + "*fmt.wrapError: parse\ncaused by *errors.errorString: bad input"}},
		"reject at shutdown":    {Reject(failure), true, settlement{outcome: protocol.Rejected, text: "bad input"}},
		"error at shutdown":     {failure, true, settlement{outcome: protocol.Cancelled, text: "bad input"}},
		"cancelled":             {context.Canceled, false, settlement{outcome: protocol.Failed, text: "context canceled"}},
		"cancelled at shutdown": {context.Canceled, true, settlement{outcome: protocol.Cancelled, text: "context canceled"}},
	} {
		ctx, cancel := context.WithCancelCause(t.Context())
		if tc.stopping {
			cancel(errShutdown)
		}
		if got := outcomeOf(ctx, tc.err); !reflect.DeepEqual(got, tc.want) {
			t.Errorf("%s: got %+v, want %+v", name, got, tc.want)
		}
		cancel(nil)
	}
}
