package history

import (
	"context"
	"errors"

	"golang.org/x/sync/errgroup"
)

// maxConcurrentReads limits the batches that one call of Read holds.
const maxConcurrentReads = 4

// Read calls got with the index and the value of each item, possibly concurrently. It fetches each batch once. It skips
// an item whose value is pruned or lost, and returns UNAVAILABLE if the stream does not respond.
// It must not be called on the ledger's goroutine.
func (a *Archive) Read(ctx context.Context, items []Item, got func(i int, v Value) error) error {
	byBatch := make(map[part][]int)
	for i := range items {
		byBatch[items[i].parts[0]] = append(byBatch[items[i].parts[0]], i)
	}
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(maxConcurrentReads)
	for _, members := range byBatch {
		group.Go(func() error {
			values, err := a.stream.readValues(ctx, items[members[0]].parts)
			for _, i := range members {
				if encoded := valueAt(values, items[i].position); err == nil && len(encoded) > 0 {
					var v Value
					if v, err = decodeValue(encoded); err == nil {
						err = got(i, v)
					}
				}
			}
			if errors.Is(err, errMissing) {
				return nil
			}
			return err
		})
	}
	return group.Wait()
}

// valueAt returns an encoded value of a batch, which is empty if it is pruned or lost.
func valueAt(values [][]byte, position int) []byte {
	if position < 0 || position >= len(values) {
		return nil
	}
	return values[position]
}
