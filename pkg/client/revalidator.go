package client

import (
	"context"
	"encoding/json"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

const (
	// revalidateInterval is how often the client checks that a running handler's delivery is still
	// assigned to it.
	revalidateInterval = 5 * time.Second
	revalidateTimeout  = 5 * time.Second
	revalidatePoll     = time.Second // between searches for deliveries that need a check
	revalidateBatch    = 1024        // deliveries per request
	// revalidateResendInterval is how long a check waits for its reply on a cluster before it is sent
	// again. After a reconnect, the router may be losing its connection to the same node.
	revalidateResendInterval = 500 * time.Millisecond
)

// assignment tracks whether one delivery is still assigned to this client.
type assignment struct {
	worker  *Worker
	term    uint64             // lease term in which the delivery was received or last confirmed
	checkAt time.Time          // next periodic check; zero until the revalidator first finds the handler
	cancel  context.CancelFunc // cancels the handler; nil until it starts
	ended   atomic.Bool        // set by the handler's return or by revocation, whichever is first
}

// revalidator confirms with the shard owners that deliveries are still assigned to this client, and
// cancels the handlers of those that are not (revoked deliveries). The lease divides time into
// terms of uninterrupted contact with NATS. A delivery from an earlier or expired term may have
// been reassigned, so its handler is deferred until the delivery is confirmed.
type revalidator struct {
	p      *session
	lease  *lease
	wakeup chan struct{}

	mu       sync.Mutex
	deferred map[*Delivery]struct{}
}

func newRevalidator(p *session) *revalidator {
	return &revalidator{p: p, lease: newLease(), wakeup: make(chan struct{}, 1), deferred: make(map[*Delivery]struct{})}
}

// admit reports whether d's handler may start. If not, d is submitted again once
// it has been confirmed.
func (r *revalidator) admit(d *Delivery) bool {
	if r.lease.covers(d.assignment.term) {
		return true
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.deferred[d] = struct{}{}
	trySignal(r.lease.wakeup)
	return false
}

// abandon drops the deferred deliveries of a stopping worker. It sends no requeue outcome, because
// a delivery may have been reassigned under the same token (its identifier), and the outcome would
// then affect the other worker.
func (r *revalidator) abandon(w *Worker) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for d := range r.deferred {
		if d.assignment.worker == w {
			delete(r.deferred, d)
			r.p.tracker.drop(d.record)
		}
	}
}

// discardDeferred releases the deferred deliveries to other workers. On a slow link, no confirmation arrives in time.
func (r *revalidator) discardDeferred() {
	r.mu.Lock()
	deferred := r.deferred
	r.deferred = make(map[*Delivery]struct{})
	r.mu.Unlock()
	for d := range deferred {
		r.discard(d)
	}
}

// run checks the due deliveries periodically and after each lease renewal, until ctx ends.
func (r *revalidator) run(ctx context.Context) {
	tick := time.NewTicker(revalidatePoll)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-r.wakeup:
		case <-tick.C:
		}
		if r.lease.isSlow() {
			r.discardDeferred()
		}
		term := r.lease.term()
		if !r.lease.covers(term) {
			continue
		}
		var requests sync.WaitGroup
		for shard, deliveries := range r.due(term) {
			for batch := range slices.Chunk(deliveries, revalidateBatch) {
				requests.Go(func() { r.check(ctx, shard, term, batch) })
			}
		}
		requests.Wait()
	}
}

// due returns the deliveries that need a check, by shard.
func (r *revalidator) due(term uint64) map[string][]*Delivery {
	var workers []*Worker
	r.p.locked(func() { workers = slices.Collect(maps.Values(r.p.subscriptions)) })
	due, now := make(map[string][]*Delivery), time.Now()
	for _, w := range workers {
		for _, d := range w.watchdog.running() {
			a := &d.assignment
			if a.checkAt.IsZero() {
				a.checkAt = now.Add(revalidateInterval)
			}
			if !a.ended.Load() && (a.term != term || !now.Before(a.checkAt)) {
				due[d.record.shard] = append(due[d.record.shard], d)
			}
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for d := range r.deferred {
		due[d.record.shard] = append(due[d.record.shard], d)
	}
	return due
}

// check asks the shard's owner whether the deliveries are still assigned to this client. It starts
// the confirmed ones that were deferred and revokes those that were reassigned. Deliveries that the
// reply omits are checked again later.
func (r *revalidator) check(ctx context.Context, shard string, term uint64, deliveries []*Delivery) {
	request := clientwire.RevalidateRequest{WorkerID: r.p.id, Tokens: make([]string, len(deliveries))}
	r.mu.Lock()
	for i, d := range deliveries {
		request.Tokens[i] = lastToken(d.record.key)
		if _, isDeferred := r.deferred[d]; isDeferred {
			request.Unstarted = append(request.Unstarted, request.Tokens[i])
		}
	}
	r.mu.Unlock()
	reply, err := r.request(ctx, shard, request)
	if err != nil {
		r.p.c.log.Debug("failed to check whether deliveries are still assigned to this worker", "shard", shard, "error", err)
		return
	}
	for i, d := range deliveries {
		switch {
		case slices.Contains(reply.Valid, request.Tokens[i]):
			d.assignment.term, d.assignment.checkAt = term, time.Now().Add(revalidateInterval)
			if r.takeDeferred(d) {
				d.assignment.worker.line.submit(d)
			}
		case slices.Contains(reply.Revoked, request.Tokens[i]):
			r.revoke(d)
		}
	}
}

func (r *revalidator) request(ctx context.Context, shard string, request clientwire.RevalidateRequest) (clientwire.RevalidateReply, error) {
	ctx, cancel := context.WithTimeout(ctx, revalidateTimeout)
	defer cancel()
	var reply clientwire.RevalidateReply
	body, err := json.Marshal(request)
	if err != nil {
		return reply, err
	}
	interval := 2 * revalidateTimeout // never
	if r.p.c.clustered {
		interval = revalidateResendInterval
	}
	// An error ends the check, because the checks of other shards wait for it.
	msg, err := repeatRequest(ctx, interval, func(error) bool { return false }, func(ctx context.Context) (*nats.Msg, error) {
		return r.p.c.requestOnce(ctx, actionWork, &nats.Msg{Subject: clientwire.SubjectRevalidate + shard, Data: body})
	})
	if err == nil {
		err = json.Unmarshal(msg.Data, &reply)
	}
	return reply, err
}

// takeDeferred removes d from the deferred deliveries and reports whether it was one.
func (r *revalidator) takeDeferred(d *Delivery) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	_, found := r.deferred[d]
	delete(r.deferred, d)
	return found
}

// revoke discards d if it is deferred and cancels its handler if it is running.
func (r *revalidator) revoke(d *Delivery) {
	switch a := &d.assignment; {
	case r.takeDeferred(d):
		r.discard(d)
	case a.cancel != nil && !a.ended.Swap(true):
		a.worker.deliveryLogger(&d.handlerCtx, d).Warn("canceling a handler whose delivery is no longer assigned to this worker", a.worker.sourceKey(), a.worker.source())
		a.cancel()
	}
}

// discard reports d to the router as revoked and deletes its record, so that a new delivery with
// the same token is not mistaken for a duplicate.
func (r *revalidator) discard(d *Delivery) {
	r.p.tracker.drop(d.record)
	r.p.sendOutcome(&deliveryRecord{key: d.record.key, shard: d.record.shard, outcome: protocol.Revoked})
}
