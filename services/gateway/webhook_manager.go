package gateway

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// resubscribeInterval is the pause before a failed subscription is retried.
const resubscribeInterval = 5 * time.Second

// webhookManager watches the webhook bucket and runs a subscription for each webhook. Every gateway
// does the same, so gateways share a webhook's messages like any other workers.
type webhookManager struct {
	store      webhookStore
	secrets    secretFiles
	nc         *nats.Conn
	client     *client.Client
	httpClient *http.Client
	calls      *prometheus.CounterVec // by webhook and result
	log        *slog.Logger

	running map[string]*webhookRunner // accessed only by the watch goroutine
	wg      sync.WaitGroup
}

// webhookRunner is the running subscription of one webhook.
type webhookRunner struct {
	doc    atomic.Pointer[webhookDoc] // current definition
	cancel context.CancelFunc
	done   chan struct{}
}

// watch keeps the subscriptions in sync with the bucket until ctx ends. It returns after all
// subscriptions have stopped.
func (h *webhookManager) watch(ctx context.Context) {
	defer h.wg.Wait()
	defer func() {
		for name := range h.running {
			h.stop(name)
		}
	}()
	var missing map[string]*webhookRunner
	warned := false
	f := mesh.Watcher{
		KV: h.store.kv, Keys: jetstream.AllKeys,
		OnStart: func() { missing = maps.Clone(h.running) },
		OnEntry: func(ctx context.Context, entry jetstream.KeyValueEntry, _ bool) {
			delete(missing, entry.Key())
			h.applyEntry(ctx, entry)
		},
		OnSynced: func() {
			warned = false
			for name := range missing {
				h.stop(name)
			}
		},
		OnError: func(err error) {
			if !warned {
				h.log.Warn("failed to watch webhooks; retrying", "error", err)
				warned = true
			}
		},
	}
	f.Run(ctx)
}

// applyEntry starts, updates or stops a webhook for a bucket entry.
func (h *webhookManager) applyEntry(ctx context.Context, entry jetstream.KeyValueEntry) {
	name := entry.Key()
	previous := h.running[name]
	if previous != nil && entry.Revision() < previous.doc.Load().Revision {
		return // stale entry from a lagging replica
	}
	if entry.Operation() != jetstream.KeyValuePut {
		h.stop(name)
		return
	}
	d, err := readWebhook(entry)
	if err != nil {
		h.log.Warn("invalid webhook record", "webhook", name, "error", err)
		return
	}
	if previous != nil && sameSubscription(previous.doc.Load(), d) {
		previous.doc.Store(d)
		return
	}
	h.stop(name)
	h.start(ctx, d, previous)
}

// sameSubscription reports whether a and b differ only in the URL and keys, which each call reads
// anew.
func sameSubscription(a, b *webhookDoc) bool {
	x, y := a.WebhookSpec, b.WebhookSpec
	x.URL, y.URL = "", ""
	return x == y
}

// start runs a webhook's subscription after the previous one, if any, has stopped.
func (h *webhookManager) start(ctx context.Context, d *webhookDoc, previous *webhookRunner) {
	ctx, cancel := context.WithCancel(ctx)
	runner := &webhookRunner{cancel: cancel, done: make(chan struct{})}
	runner.doc.Store(d)
	h.running[d.Name] = runner
	h.wg.Go(func() {
		defer close(runner.done)
		if previous != nil {
			<-previous.done
		}
		h.run(ctx, runner)
	})
}

// stop cancels a webhook's subscription without waiting for it to end.
func (h *webhookManager) stop(name string) {
	if runner := h.running[name]; runner != nil {
		runner.cancel()
		delete(h.running, name)
	}
}

// run subscribes, retrying on failure, and stops the subscription when ctx ends.
func (h *webhookManager) run(ctx context.Context, runner *webhookRunner) {
	for refused := ""; ctx.Err() == nil; {
		w, err := h.subscribe(ctx, runner)
		if err == nil {
			<-ctx.Done()
			if err := w.Stop(context.WithoutCancel(ctx)); err != nil {
				h.log.Warn("webhook calls did not finish within the drain timeout", "webhook", runner.doc.Load().Name, "error", err)
			}
			return
		}
		if refused != err.Error() && ctx.Err() == nil {
			refused = err.Error()
			h.log.Warn("failed to subscribe for webhook; retrying", "webhook", runner.doc.Load().Name, "error", err)
		}
		mesh.Sleep(ctx, resubscribeInterval)
	}
}

func (h *webhookManager) subscribe(ctx context.Context, runner *webhookRunner) (*client.Worker, error) {
	d := runner.doc.Load()
	if _, err := h.keysOf(d); err != nil {
		return nil, err // another gateway may have the secret file
	}
	handler := func(ctx context.Context, m *client.Delivery) error { return h.call(ctx, runner.doc.Load(), m) }
	opts := workOptions(d)
	if d.Topic == "" {
		return h.client.Work(ctx, d.Execution, d.Route, handler, opts...)
	}
	if d.ObserverID != "" {
		opts = append(opts, client.ObserverID(d.ObserverID))
	} else {
		opts = append(opts, client.ConsumerGroup(cmp.Or(d.Group, defaultGroup(d.Name))))
	}
	return h.client.Observe(ctx, d.Topic, handler, opts...)
}

// defaultGroup returns the consumer group that the gateways share for a topic webhook.
func defaultGroup(name string) string { return "webhook:" + name }

// workOptions converts a webhook's settings to client options.
func workOptions(d *webhookDoc) []client.WorkOption {
	opts := []client.WorkOption{
		client.Name("webhook:" + d.Name),
		client.Timeout(time.Duration(cmp.Or(d.TimeoutMs, protocol.DefaultWebhookTimeoutMs)) * time.Millisecond),
	}
	if d.Concurrency > 0 {
		opts = append(opts, client.Concurrency(d.Concurrency))
	}
	if d.MaxRetries > 0 {
		opts = append(opts, client.MaxRetries(d.MaxRetries))
	}
	if d.BackoffMs > 0 {
		opts = append(opts, client.Backoff(time.Duration(d.BackoffMs)*time.Millisecond))
	}
	if d.Type == protocol.TypeFIFO {
		opts = append(opts, client.FIFO())
	} else if d.Type != "" {
		opts = append(opts, client.Concurrent())
	}
	if period, limited := d.Retention.Duration(); limited {
		opts = append(opts, client.Retention(period))
	} else if d.Retention == protocol.RetentionForever {
		opts = append(opts, client.RetainForever())
	}
	return opts
}
