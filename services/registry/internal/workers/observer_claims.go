package workers

import (
	"context"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"maps"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/security/access"
	"github.com/waybill-mq/waybill/internal/storage/kvdoc"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/registry/internal/kv"
)

// claimsKey is followed by the name of a user.
const claimsKey = "observer-claims."

// claimsDoc lists the durable subscriber queues that a user has subscribed to.
type claimsDoc struct {
	kvdoc.Header
	// Queues maps the claimID of each queue to the time of its latest claim, in Unix seconds.
	Queues map[string]int64 `json:"queues"`
}

// claimID returns a short hash of a queue's name, so that many claims fit into one record.
func claimID(queue string) string {
	sum := sha256.Sum256([]byte(queue))
	return base64.RawURLEncoding.EncodeToString(sum[:12])
}

// observerClaims applies wire.LimitObservers. The queue of an observer or consumer group outlives
// its worker, so the worker records cannot provide the count. Each user's claims are one record that
// all registries update by compare-and-swap. Claims are released only when the user needs the room.
type observerClaims struct {
	bucket *kv.Bucket
	// inUse returns the subscriber queues that have a subscriber, receive their topic or hold messages.
	inUse func(ctx context.Context) ([]string, error)
}

// claim adds the durable subscriber queues of w to the claims of its user u, or returns
// LIMIT_EXCEEDED. before is the worker's previous record, or nil.
func (c *observerClaims) claim(ctx context.Context, u *wire.User, before, w *wire.Worker) error {
	wanted, had := claimsOf(w), claimsOf(before)
	maps.DeleteFunc(had, func(id string, _ int64) bool { return wanted[id] == 0 })
	if len(had) == len(wanted) || access.LimitOf(u, wire.LimitObservers) == 0 {
		return nil
	}
	for {
		doc := claimsDoc{Queues: map[string]int64{}}
		revision, err := c.bucket.Get(ctx, claimsKey+u.Name, &doc)
		if err != nil {
			return err
		}
		if doc.check(u, wanted) != nil {
			if err := c.releaseUnused(ctx, &doc); err != nil {
				return err
			}
		}
		if err := doc.check(u, wanted); err != nil {
			return err
		}
		updated := maps.Clone(doc.Queues)
		maps.Copy(updated, wanted)
		if maps.Equal(updated, doc.Queues) {
			return nil // replicas that start together do not contend for the record
		}
		doc.Queues = updated
		if _, err := c.bucket.Put(ctx, claimsKey+u.Name, &doc, revision); !errors.Is(err, kvdoc.ErrConflict) {
			return err
		}
	}
}

// claimsOf returns new claims for the durable subscriber queues of w, which may be nil.
func claimsOf(w *wire.Worker) map[string]int64 {
	if w == nil {
		return nil
	}
	claims, now := map[string]int64{}, meshtime.Now().Unix()
	for i := range w.Subscriptions {
		if sub := &w.Subscriptions[i]; sub.Kind == protocol.KindObserve {
			claims[claimID(sub.Queue)] = now
		}
	}
	return claims
}

// check returns LIMIT_EXCEEDED if u may not add the wanted claims.
func (d *claimsDoc) check(u *wire.User, wanted map[string]int64) error {
	after := len(d.Queues)
	for id := range wanted {
		if d.Queues[id] == 0 {
			after++
		}
	}
	return access.CheckLimit(u, wire.LimitObservers, len(d.Queues), after)
}

// releaseUnused deletes the claims on queues that are no longer in use. It keeps recent claims,
// because their registrations may not have created the queues yet.
func (c *observerClaims) releaseUnused(ctx context.Context, doc *claimsDoc) error {
	cutoff := meshtime.Now().Add(-registerTimeout).Unix()
	unused := maps.Clone(doc.Queues)
	maps.DeleteFunc(unused, func(_ string, claimed int64) bool { return claimed >= cutoff })
	if len(unused) == 0 {
		return nil
	}
	queues, err := c.inUse(ctx)
	if err != nil {
		return err
	}
	for _, queue := range queues {
		delete(unused, claimID(queue))
	}
	maps.DeleteFunc(doc.Queues, func(id string, _ int64) bool { return unused[id] != 0 })
	return nil
}

// subscriberQueuesInUse implements observerClaims.inUse. It fails if a shard does not reply.
func (d *Directory) subscriberQueuesInUse(ctx context.Context) ([]string, error) {
	queues, err := admin.SubscriberQueues(ctx, d.nc)
	var names []string
	for i := range queues {
		if q := &queues[i]; q.Receiving || q.Consumers > 0 || q.Ready+q.InFlight+q.Delayed+q.InHandover > 0 {
			names = append(names, q.Queue)
		}
	}
	return names, err
}
