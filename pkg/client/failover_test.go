package client

import (
	"context"
	"errors"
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
			_, err := repeatRequest(ctx, repeatInterval, isTransient, func(ctx context.Context) (*nats.Msg, error) {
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

func TestStatusRequest_RepeatsInterruptedReadWithoutCluster(t *testing.T) {
	interrupted, unavailable := protocol.Errorf(protocol.CodeTimeout, "the service stopped"), protocol.Errorf(protocol.CodeUnavailable, "no responders")
	read, skip := statusRequest{failsFast: true}, statusRequest{failsFast: true, isUnsafe: true}
	if got := [...]bool{read.retries(interrupted), read.retries(unavailable), skip.retries(interrupted)}; got != [...]bool{true, false, false} {
		t.Errorf("got %v, want a retry only for the interrupted read", got)
	}
}
