package admin

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// MaxPage is the maximum and default number of items per page.
const MaxPage = 1000

// pageTimeout bounds the request for one page. A whole listing has no time limit.
const pageTimeout = 30 * time.Second

// serviceTimeout limits the wait for one service, so that a hung service leaves time to report the others.
const serviceTimeout = 10 * time.Second

// isOutage reports whether err means that a service is stopped or hung.
func isOutage(err error) bool {
	return mesh.IsUnavailable(err) || protocol.CodeOf(err) == protocol.CodeTimeout
}

// requestPage requests one page of a listing.
func requestPage[Q, P any](ctx context.Context, nc *nats.Conn, op wire.Operation[Q, P], q Q) (P, error) {
	ctx, cancel := context.WithTimeout(ctx, pageTimeout)
	defer cancel()
	return mesh.Call(ctx, nc, op, q)
}

// part is one instance's contribution to a page, sorted by name.
type part[T any] struct {
	items []T
	more  bool
}

// gatherParts sends q to all instances of a service and converts each reply with partOf. It returns UNAVAILABLE,
// together with the missing service, if no instance replies.
func gatherParts[P wire.ShardReply, T any](ctx context.Context, nc *nats.Conn, service, subject string, q any, partOf func(P) part[T]) (parts []part[T], _ mesh.Missing, _ error) {
	pages, missing, err := gatherPages[P](ctx, nc, service, subject, q)
	for _, page := range pages {
		parts = append(parts, partOf(page))
	}
	if len(pages) == 0 {
		err = cmp.Or(err, missing.Err())
	}
	return parts, missing, err
}

// gatherPages repeats its request while shards are missing, because no instance replies for a shard that is being handed
// over. The last attempt waits long enough for a busy instance.
func gatherPages[P wire.ShardReply](ctx context.Context, nc *nats.Conn, service, subject string, q any) (pages []P, missing mesh.Missing, err error) {
	for _, timeout := range []time.Duration{time.Second / 2, time.Second, slowReplyTimeout} {
		attempt, cancel := context.WithTimeout(ctx, serviceTimeout)
		pages, missing, err = mesh.Gather(attempt, nc, subject, q, mesh.AllShards[P](service, timeout))
		cancel()
		if err != nil || ctx.Err() != nil || len(missing) == 0 || len(pages) == 0 {
			break
		}
	}
	if isOutage(err) && len(missing) > 0 && ctx.Err() == nil {
		err = nil
	}
	return pages, missing, err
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
