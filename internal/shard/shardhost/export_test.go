package shardhost

import "context"

// ServeShard adds a shard's endpoints, as the lease manager does when it opens the shard.
func (h *Host[O]) ServeShard(ctx context.Context, shard *Shard[O]) error {
	_, err := h.serve(ctx, shard)
	return err
}
