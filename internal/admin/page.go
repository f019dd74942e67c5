package admin

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// MaxPage is the maximum and default number of items per page.
const MaxPage = 1000

// pageTimeout bounds the request for one page. A whole listing has no time limit.
const pageTimeout = 30 * time.Second

// requestPage calls list for one page of a listing.
func requestPage[Q, P any](ctx context.Context, list func(context.Context, Q) (P, error), q Q) (P, error) {
	ctx, cancel := context.WithTimeout(ctx, pageTimeout)
	defer cancel()
	return list(ctx, q)
}

// part is one instance's contribution to a page, sorted by name.
type part[T any] struct {
	protocol.ShardCoverage

	items []T
	more  bool
}

// source fetches the parts of a page from all instances of a service.
type source[T any] struct {
	service string
	fetch   func(ctx context.Context) ([]part[T], error)
}

// gatherSource returns a source that sends q to all instances listening on subject and converts
// each reply with partOf. It waits longer while the replies do not cover all shards.
func gatherSource[P, T any](c *Client, service, subject string, q any, partOf func(P) part[T]) source[T] {
	return source[T]{service, func(ctx context.Context) ([]part[T], error) {
		var parts []part[T]
		_, err := mesh.GatherWhile(ctx, c.nc, subject, q, func(pages []P) time.Duration {
			parts = append(parts, partOf(pages[len(pages)-1]))
			if !protocol.AllShards(parts) {
				return slowReplyTimeout
			}
			return 0
		})
		return parts, err
	}}
}

// Missing describes the shards that did not reply in time. Their contents are neither listed nor
// counted.
type Missing []string

// Err returns UNAVAILABLE if any shard is missing.
func (m Missing) Err() error {
	if len(m) == 0 {
		return nil
	}
	return protocol.Errorf(protocol.CodeUnavailable, "%s (try again, or run `waybill stats` to see which services are running)", m[0])
}

// fetchAll queries the sources concurrently, because each waits for multiple replies. It returns
// UNAVAILABLE if no instance of a service replies.
func fetchAll[T any](ctx context.Context, sources []source[T]) ([]part[T], Missing, error) {
	parts, errs := make([][]part[T], len(sources)), make([]error, len(sources))
	var wg sync.WaitGroup
	for i, s := range sources {
		wg.Go(func() {
			parts[i], errs[i] = s.fetch(ctx)
			if errs[i] == nil && len(parts[i]) == 0 || protocol.CodeOf(errs[i]) == protocol.CodeUnavailable {
				errs[i] = protocol.Errorf(protocol.CodeUnavailable, "the %s service is unavailable (run `waybill stats` to see which services are running)", s.service)
			}
		})
	}
	wg.Wait()
	missing := make(Missing, 0, len(sources))
	for i, s := range sources {
		missing = append(missing, missingFrom(s.service, parts[i])...)
	}
	return slices.Concat(parts...), missing, cmp.Or(errs...)
}

// mergeParts sums the items of all parts by name and returns at most limit of them in order. It
// stops at the smallest last name of any truncated part, because later sums could be incomplete.
func mergeParts[T any](parts []part[T], name func(*T) string, add func(sum, one *T), limit int) (items []T, more bool) {
	bound := ""
	for _, p := range parts {
		if !p.more || len(p.items) == 0 {
			continue
		}
		if last := name(&p.items[len(p.items)-1]); bound == "" || last < bound {
			bound = last
		}
	}
	sums := map[string]*T{}
	for _, p := range parts {
		for i := range p.items {
			one := p.items[i]
			switch key := name(&one); {
			case bound != "" && key > bound:
			case sums[key] == nil:
				sums[key] = &one
			default:
				add(sums[key], &one)
			}
		}
	}
	items = make([]T, 0, len(sums))
	for _, key := range slices.Sorted(maps.Keys(sums)) {
		items = append(items, *sums[key])
	}
	if len(items) > limit {
		return items[:limit], true
	}
	return items, bound != ""
}

// pageLimit returns the effective page size for a requested size n.
func pageLimit(n int) int {
	if n <= 0 {
		return MaxPage
	}
	return min(n, MaxPage)
}
