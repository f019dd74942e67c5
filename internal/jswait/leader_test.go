package jswait

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"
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
			if _, err := resendUntilLeader(short, send, next); !errors.Is(err, errNoLeader) {
				t.Errorf("%s: got %v during the election, want %v", name, err, errNoLeader)
			}
			body, err := resendUntilLeader(t.Context(), send, next)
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
		_, err := resendUntilLeader(t.Context(), send, receiveFrom(replies))
		if got, want := time.Since(began), (25+50+100)*time.Millisecond; err != nil || got != want {
			t.Errorf("got %v after %v, want the leader's reply after %v", err, got, want)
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
