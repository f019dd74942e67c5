package workers

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/waybill-mq/waybill/internal/security/access"
	"github.com/waybill-mq/waybill/internal/storage/kvdoc"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/registry/internal/kv"
	"github.com/waybill-mq/waybill/services/registry/internal/spec"
)

const (
	// routeClaimKey is followed by a user's name in base64, a dot, and the key of a route's options.
	routeClaimKey = "route-claim."
	// routeClaimsMaxAge is how long a registry may overlook the claims that other registries have stored.
	routeClaimsMaxAge = 10 * time.Second
)

// routeClaims applies wire.LimitRoutes. The options of a route outlive its worker, in the bucket and in the routers, so
// the worker records cannot provide the count. Each claim is an empty record of its own, which keeps the cost of a
// registration independent of the user's other routes. It is safe for concurrent use.
type routeClaims struct {
	bucket *kv.Bucket

	mu     sync.Mutex
	byUser map[string]*claimedRoutes
}

// claimedRoutes caches the keys of one user's claims.
type claimedRoutes struct {
	mu       sync.Mutex
	writers  map[string]int // by key, the number of registrations that are storing the claim
	listedAt time.Time
}

// claim charges u for the routes on which w has set options at the given time, or returns LIMIT_EXCEEDED.
func (c *routeClaims) claim(ctx context.Context, u *wire.User, w *wire.Worker, changed time.Time) error {
	if access.LimitOf(u, wire.LimitRoutes) == 0 {
		return nil
	}
	wanted, prefix := map[string]bool{}, routeClaimKey+encodeQueue(u.Name)+"."
	for i := range w.Subscriptions {
		sub := &w.Subscriptions[i]
		if sub.Route == "" || !sub.Since.Equal(changed) || sub.Shared() == (protocol.QueueOptions{}) || spec.ServesSomeExecutions(sub, w.Restrictions) {
			continue
		}
		key, err := keyOfPolicy(sub.Queue)
		if err != nil {
			return err
		}
		wanted[prefix+key] = true
	}
	if len(wanted) == 0 {
		return nil
	}
	claimed := c.of(u.Name)
	if err := claimed.begin(u, wanted, func() ([]string, error) { return c.bucket.Keys(ctx, prefix+">") }); err != nil {
		return err
	}
	defer claimed.end(wanted)
	return forEach(ctx, slices.Collect(maps.Keys(wanted)), func(ctx context.Context, key *string) error { return c.put(ctx, *key) })
}

func (c *routeClaims) of(user string) *claimedRoutes {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.byUser[user] == nil {
		c.byUser[user] = &claimedRoutes{writers: map[string]int{}}
	}
	return c.byUser[user]
}

// put stores a claim unless it exists.
func (c *routeClaims) put(ctx context.Context, key string) error {
	var doc struct{ kvdoc.Header }
	revision, err := c.bucket.Get(ctx, key, &doc)
	if err == nil && revision == 0 {
		_, err = c.bucket.Put(ctx, key, &doc, 0)
	}
	if errors.Is(err, kvdoc.ErrConflict) {
		return nil
	}
	return err
}

// release deletes all users' claims on those routes of an execution that have no stored options.
func (c *routeClaims) release(ctx context.Context, execution string) error {
	keys, err := c.bucket.Keys(ctx, routeClaimKey+"*."+policyKey+execution+".>")
	if err != nil {
		return err
	}
	return forEach(ctx, keys, func(ctx context.Context, key *string) error {
		_, options, _ := strings.Cut(strings.TrimPrefix(*key, routeClaimKey), ".")
		if revision, err := c.bucket.Get(ctx, options, &policyDoc{}); err != nil || revision > 0 {
			return err
		}
		return c.bucket.Purge(ctx, *key)
	})
}

// begin counts the wanted claims as being stored, or returns LIMIT_EXCEEDED. list returns the user's stored claims.
func (r *claimedRoutes) begin(u *wire.User, wanted map[string]bool, list func() ([]string, error)) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if time.Since(r.listedAt) > routeClaimsMaxAge || r.check(u, wanted) != nil {
		keys, err := list()
		if err != nil {
			return err
		}
		maps.DeleteFunc(r.writers, func(_ string, n int) bool { return n == 0 })
		for _, key := range keys {
			if r.writers[key] == 0 {
				r.writers[key] = 0 // adds the key
			}
		}
		r.listedAt = time.Now()
	}
	if err := r.check(u, wanted); err != nil {
		return err
	}
	for key := range wanted {
		r.writers[key]++
	}
	return nil
}

func (r *claimedRoutes) end(wanted map[string]bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for key := range wanted {
		r.writers[key]--
	}
}

func (r *claimedRoutes) check(u *wire.User, wanted map[string]bool) error {
	after := len(r.writers)
	for key := range wanted {
		if _, found := r.writers[key]; !found {
			after++
		}
	}
	return access.CheckLimit(u, wire.LimitRoutes, len(r.writers), after)
}
