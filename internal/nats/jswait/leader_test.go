package jswait

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

func TestResendUntilLeader_OutlastsElection(t *testing.T) {
	const fromLeader = `{"cluster":{"leader":"n2"}}`
	for name, meanwhile := range map[string]string{
		"request dropped": "", "no leader": `{"error":{"code":503,"err_code":10008}}`, "reply from a replica": `{"cluster":{"name":"c"}}`,
	} {
		synctest.Test(t, func(t *testing.T) {
			elected, replies := time.Now().Add(9*time.Second), make(chan string, 1)
			send := func() error {
				if !time.Now().Before(elected) {
					replies <- fromLeader
				} else if meanwhile != "" {
					replies <- meanwhile
				}
				return nil
			}
			next := receiveFrom(replies)
			short, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			if _, err := resendUntilLeader(short, leaderResendInterval, send, next); !errors.Is(err, errNoLeader) {
				t.Errorf("%s: got %v during the election, want %v", name, err, errNoLeader)
			}
			body, err := resendUntilLeader(t.Context(), leaderResendInterval, send, next)
			if late := time.Since(elected); string(body) != fromLeader || late > leaderResendInterval {
				t.Errorf("%s: got %q, %v at %v after the election, want the leader's reply within %v", name, body, err, late, leaderResendInterval)
			}
		})
	}
}

func TestResendUntilLeader_ResendsSoonAfterReplicaReplies(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		answers := []string{`{"cluster":{}}`, `{"cluster":{}}`, `{"cluster":{}}`, `{"cluster":{"leader":"n2"}}`}
		replies, began := make(chan string, 1), time.Now()
		send := func() error {
			replies <- answers[0]
			answers = answers[1:]
			return nil
		}
		_, err := resendUntilLeader(t.Context(), leaderResendInterval, send, receiveFrom(replies))
		if got, want := time.Since(began), (25+50+100)*time.Millisecond; err != nil || got != want {
			t.Errorf("got %v after %v, want the leader's reply after %v", err, got, want)
		}
	})
}

func TestHedge_OutlastsFailedReplica(t *testing.T) {
	hang := func(ctx context.Context) (jetstream.KeyValueEntry, error) {
		<-ctx.Done()
		return nil, errNoLeader
	}
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), leaderReadTimeout)
		defer cancel()
		var requests atomic.Int32
		want, began := &storedEntry{}, time.Now()
		got, err := hedge(ctx, staleReadDelay, hang, func(ctx context.Context) (jetstream.KeyValueEntry, error) {
			switch requests.Add(1) {
			case 1:
				return hang(ctx)
			case 2:
				return nil, nats.ErrNoResponders
			}
			return want, nil
		})
		if took, limit := time.Since(began), staleReadDelay+2*replicaResendInterval; got != want || err != nil || took != limit {
			t.Errorf("got %v, %v after %v, want the third replica's entry after %v", got, err, took, limit)
		}
		if _, err := hedge(ctx, staleReadDelay, hang, hang); !errors.Is(err, errNoLeader) {
			t.Errorf("without any reply: got %v, want %v", err, errNoLeader)
		}
	})
}

func receiveFrom(replies <-chan string) func(context.Context) (*nats.Msg, error) {
	return func(ctx context.Context) (*nats.Msg, error) {
		select {
		case body := <-replies:
			return &nats.Msg{Data: []byte(body)}, nil
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}
