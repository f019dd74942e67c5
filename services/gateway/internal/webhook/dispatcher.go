package webhook

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// resubscribeInterval is the pause before a failed subscription is retried.
const resubscribeInterval = 5 * time.Second

// Dispatcher watches the webhook bucket and runs a subscription for each webhook. Every gateway
// does the same, so gateways share a webhook's messages like any other workers.
type Dispatcher struct {
	nc     *nats.Conn
	bucket bucket
	caller *caller
	// subscribe starts the deliveries of a webhook and returns the function that ends them.
	subscribe func(context.Context, *subscription) (stop func(context.Context) error, err error)
	log       *slog.Logger

	running map[string]*subscription // accessed only by Run
	wg      sync.WaitGroup
}

// subscription is the running subscription of one webhook.
type subscription struct {
	doc    atomic.Pointer[record] // current definition
	cancel context.CancelFunc
	done   chan struct{}
}

// NewDispatcher returns a dispatcher for the webhooks in store that subscribes with c. It reports
// the result of each HTTP call to onCall, which must be safe for concurrent use.
func NewDispatcher(store *Store, c *client.Client, onCall func(webhook string, result protocol.Outcome)) *Dispatcher {
	caller := &caller{secrets: store.secrets, httpClient: newHTTPClient(store.targets), onCall: onCall}
	return &Dispatcher{
		nc: store.nc, bucket: store.bucket, caller: caller, log: store.log, running: map[string]*subscription{},
		subscribe: func(ctx context.Context, sub *subscription) (func(context.Context) error, error) {
			w, err := sub.subscribe(ctx, c, caller)
			if err != nil {
				return nil, err
			}
			return w.Stop, nil
		},
	}
}

// Run keeps the subscriptions in sync with the bucket until ctx ends. It returns after all
// subscriptions have stopped.
func (d *Dispatcher) Run(ctx context.Context) {
	defer d.caller.httpClient.CloseIdleConnections()
	defer d.wg.Wait()
	defer func() {
		for name := range d.running {
			d.stop(name)
		}
	}()
	var missing map[string]*subscription
	warned := false
	f := mesh.Watcher{
		Conn: d.nc, KV: d.bucket.KV, Keys: jetstream.AllKeys,
		OnStart: func() { missing = maps.Clone(d.running) },
		OnEntry: func(ctx context.Context, entry jetstream.KeyValueEntry, _ bool) {
			delete(missing, entry.Key())
			d.applyEntry(ctx, entry)
		},
		OnSynced: func() {
			warned = false
			for name, sub := range missing {
				d.retire(ctx, sub, nil)
				d.stop(name)
			}
		},
		OnError: func(err error) {
			if !warned {
				d.log.Warn("failed to watch webhooks; retrying", "error", err)
				warned = true
			}
		},
	}
	f.Run(ctx)
}

// applyEntry starts, updates or stops a webhook for a bucket entry.
func (d *Dispatcher) applyEntry(ctx context.Context, entry jetstream.KeyValueEntry) {
	name := entry.Key()
	previous := d.running[name]
	if previous != nil && entry.Revision() < previous.doc.Load().Revision {
		return // stale entry from a lagging replica
	}
	if entry.Operation() != jetstream.KeyValuePut {
		d.retire(ctx, previous, nil)
		d.stop(name)
		return
	}
	rec, err := decodeRecord(entry)
	if err != nil {
		d.log.Warn("invalid webhook record", "webhook", name, "error", err)
		return
	}
	if previous != nil && sameSubscription(previous.doc.Load(), rec) {
		previous.doc.Store(rec)
		return
	}
	d.retire(ctx, previous, rec)
	d.stop(name)
	d.start(ctx, rec, previous)
}

// sameSubscription reports whether a and b differ at most in the URL and stored secrets. Every HTTP
// call reads those from the current record, so changing them needs no new subscription.
func sameSubscription(a, b *record) bool {
	x, y := a.WebhookSpec, b.WebhookSpec
	x.URL, y.URL = "", ""
	return x == y && a.SecretRef == b.SecretRef
}

// start runs a webhook's subscription after the previous one, if any, has stopped.
func (d *Dispatcher) start(ctx context.Context, rec *record, previous *subscription) {
	ctx, cancel := context.WithCancel(ctx)
	sub := &subscription{cancel: cancel, done: make(chan struct{})}
	sub.doc.Store(rec)
	d.running[rec.Name] = sub
	d.wg.Go(func() {
		defer close(sub.done)
		if previous != nil {
			<-previous.done
		}
		d.serve(ctx, sub)
	})
}

// stop cancels a webhook's subscription without waiting for it to end.
func (d *Dispatcher) stop(name string) {
	if sub := d.running[name]; sub != nil {
		sub.cancel()
		delete(d.running, name)
	}
}

// serve subscribes, retrying on failure, and stops the subscription when ctx ends.
func (d *Dispatcher) serve(ctx context.Context, sub *subscription) {
	for refused := ""; ctx.Err() == nil; {
		stop, err := d.subscribe(ctx, sub)
		if err == nil {
			<-ctx.Done()
			if err := stop(context.WithoutCancel(ctx)); err != nil {
				d.log.Warn("webhook calls did not finish within the drain timeout", "webhook", sub.doc.Load().Name, "error", err)
			}
			return
		}
		if refused != err.Error() && ctx.Err() == nil {
			refused = err.Error()
			d.log.Warn("failed to subscribe for webhook; retrying", "webhook", sub.doc.Load().Name, "error", err)
		}
		mesh.Sleep(ctx, resubscribeInterval)
	}
}

// subscribe registers a worker that passes each delivery to caller.
func (sub *subscription) subscribe(ctx context.Context, c *client.Client, caller *caller) (*client.Worker, error) {
	rec := sub.doc.Load()
	if _, err := caller.secrets.keysOf(rec); err != nil {
		return nil, err // leave the messages to a gateway that can resolve the secret reference
	}
	handler := func(ctx context.Context, m *client.Delivery) error {
		return caller.call(ctx, sub.doc.Load(), message{m, m.Headers()})
	}
	opts := workOptions(rec)
	if rec.Topic == "" {
		return c.Work(ctx, rec.Execution, rec.Route, handler, opts...)
	}
	if rec.ObserverID != "" {
		opts = append(opts, client.ObserverID(rec.ObserverID))
	} else {
		opts = append(opts, client.ConsumerGroup(cmp.Or(rec.Group, defaultGroup(rec.Name))))
	}
	return c.Observe(ctx, rec.Topic, handler, opts...)
}

// defaultGroup returns the consumer group that the gateways share for a topic webhook.
func defaultGroup(name string) string { return wire.WebhookPrefix + name }

// workOptions converts a webhook's settings to client options.
func workOptions(rec *record) []client.WorkOption {
	o := rec.QueueOptions
	o.TimeoutMs = cmp.Or(o.TimeoutMs, wire.DefaultWebhookTimeoutMs)
	opts := []client.WorkOption{client.Name(wire.WebhookPrefix + rec.Name), client.Options(o)}
	if rec.Concurrency > 0 {
		opts = append(opts, client.Concurrency(rec.Concurrency))
	}
	return opts
}
