package webhook

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/wire"
)

func TestDispatcher_FollowsStore(t *testing.T) {
	s, _ := openStore(t)
	q := definition("w")
	mustSet(t, s, q)

	events := make(chan string, 10)
	var current atomic.Pointer[subscription]
	d := NewDispatcher(s, nil, nil)
	d.subscribe = func(_ context.Context, sub *subscription) (func(context.Context) error, error) {
		current.Store(sub)
		label := fmt.Sprint(sub.doc.Load().Name, sub.doc.Load().Concurrency)
		events <- "start " + label
		return func(ctx context.Context) error {
			if ctx.Err() == nil { // active calls must get time to finish
				events <- "stop " + label
			}
			return nil
		}, nil
	}
	expect := func(want string) {
		t.Helper()
		select {
		case got := <-events:
			if got != want {
				t.Fatalf("got event %q, want %q", got, want)
			}
		case <-time.After(meshtest.Timeout):
			t.Fatalf("got no event, want %q", want)
		}
	}
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	wg.Go(func() { d.Run(ctx) })
	expect("start w0")

	q.Secret, q.Replace, q.URL = "", true, "http://host/new"
	mustSet(t, s, q)
	meshtest.Eventually(t, "the new URL", func() bool { return current.Load().doc.Load().URL == q.URL })
	q.Concurrency = 5
	mustSet(t, s, q)
	expect("stop w0")
	expect("start w5") // the URL change did not resubscribe

	_, err := s.Remove(ctx, wire.WebhookRequest{Name: "w"})
	wantCode(t, "remove", err, "")
	expect("stop w5")
	mustSet(t, s, definition("x"))
	expect("start x0")
	cancel()
	expect("stop x0")
}

func TestDispatcher_RetriesRefusedSubscription(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log bytes.Buffer
		attempts := 0
		d := NewDispatcher(&Store{log: slog.New(slog.NewTextHandler(&log, nil))}, nil, nil)
		d.subscribe = func(context.Context, *subscription) (func(context.Context) error, error) {
			attempts++
			return nil, errors.New("refused")
		}
		ctx, cancel := context.WithTimeout(t.Context(), 2*resubscribeInterval+time.Second)
		defer cancel()
		d.start(ctx, &record{}, nil)
		d.wg.Wait()
		if warnings := strings.Count(log.String(), "\n"); attempts != 3 || warnings != 1 {
			t.Errorf("got %d attempts and %d warnings, want 3 and 1", attempts, warnings)
		}
	})
}
