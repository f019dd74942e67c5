package client

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

func TestRepeatRequest_EndsWithFirstConclusiveResult(t *testing.T) {
	unavailable, conflict := protocol.Errorf(protocol.CodeUnavailable, "no leader"), protocol.Errorf(protocol.CodeConflict, "changed")
	// Until the time outage, each request fails with early after earlyDelay. Later ones succeed after delay.
	for name, c := range map[string]struct {
		outage, earlyDelay, delay, wantTime time.Duration
		early, want                         error
	}{
		"requests are lost":        {outage: 9 * time.Second, earlyDelay: time.Hour, wantTime: 10 * time.Second},
		"requests are refused":     {outage: 9 * time.Second, early: unavailable, wantTime: 9 * time.Second},
		"service is slow":          {delay: 7 * time.Second, wantTime: 7 * time.Second},
		"error is permanent":       {outage: time.Hour, early: conflict, want: conflict},
		"client is closed":         {outage: time.Hour, early: errClosed(), want: errClosed()},
		"outage outlasts the call": {outage: time.Hour, early: unavailable, want: unavailable, wantTime: clusterTimeout},
	} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			ctx, cancel := context.WithTimeout(t.Context(), clusterTimeout)
			defer cancel()
			_, err := repeatRequest(ctx, func(ctx context.Context) (*nats.Msg, error) {
				if time.Since(began) < c.outage {
					waitFor(ctx, nil, c.earlyDelay)
					return nil, c.early
				}
				waitFor(ctx, nil, c.delay)
				return &nats.Msg{}, nil
			})
			if took := time.Since(began); !errors.Is(err, c.want) || took != c.wantTime {
				t.Errorf("%s: got %v after %v, want %v after %v", name, err, took, c.want, c.wantTime)
			}
		})
	}
}

func TestRetryBatch_RepeatsOnlyWhatIsSafe(t *testing.T) {
	refused, unknown := protocol.Errorf(protocol.CodeUnavailable, "no router"), protocol.Errorf(protocol.CodeTimeout, "no reply")
	invalid := protocol.Errorf(protocol.CodeInvalidArgs, "bad header")
	for name, c := range map[string]struct {
		id           string
		first, want  []error
		retryFailure error
	}{
		"refused":                    {first: []error{nil, refused, invalid, refused}, want: []error{nil, nil, invalid, nil}},
		"unknown with an id":         {id: "x", first: []error{unknown, refused}, want: []error{nil, nil}},
		"unknown without an id":      {first: []error{refused, unknown, refused}, want: []error{nil, unknown, refused}},
		"a later message was stored": {first: []error{refused, nil}, want: []error{refused, nil}},
		"outage continues":           {id: "x", first: []error{unknown, refused}, retryFailure: refused, want: []error{unknown, refused}},
	} {
		synctest.Test(t, func(t *testing.T) {
			var messages []Message
			var results []Result
			for _, err := range c.first {
				messages, results = append(messages, Message{To: Queue("e", "r"), DedupID: c.id}), append(results, Result{Err: err})
			}
			retryBatch(t.Context(), messages, results, func(failed []Message) []Result {
				return slices.Repeat([]Result{{Err: c.retryFailure}}, len(failed))
			})
			if !slices.EqualFunc(results, c.want, func(r Result, want error) bool { return errors.Is(r.Err, want) }) {
				t.Errorf("%s: got %v, want %v", name, results, c.want)
			}
		})
	}
}
