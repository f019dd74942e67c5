package shardenv

import (
	"time"

	"golang.org/x/sync/errgroup"
)

// QueryTimeout limits one query to a broker or to another service.
const QueryTimeout = 5 * time.Second

// MaxConcurrentQueries limits the concurrent queries of one operation.
const MaxConcurrentQueries = 8

// QueryEach calls query for all items with limited concurrency. It waits for all calls and returns the first error.
func QueryEach[T any](items []T, query func(T) error) error {
	var group errgroup.Group
	group.SetLimit(MaxConcurrentQueries)
	for _, item := range items {
		group.Go(func() error { return query(item) })
	}
	return group.Wait()
}
