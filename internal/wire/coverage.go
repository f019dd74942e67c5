package wire

// ShardCoverage names the shards that an instance's reply covers. Callers use it to detect incomplete
// results. While a shard moves between instances, no reply or more than one reply may cover it.
type ShardCoverage struct {
	Shards []string `json:"shards,omitempty"` // such as router-03
	Total  int      `json:"total,omitempty"`  // number of all shards of the service
}

func (c ShardCoverage) coverage() ShardCoverage { return c }

// ShardReply is implemented by every reply that embeds ShardCoverage.
type ShardReply interface{ coverage() ShardCoverage }

// MissingShards returns how many shards none of the replies covers, and the number of all shards. The
// replies must come from the instances of one service.
func MissingShards[R ShardReply](replies []R) (missing, total int) {
	covered := map[string]bool{}
	for i := range replies {
		c := replies[i].coverage()
		total = max(total, c.Total)
		for _, shard := range c.Shards {
			covered[shard] = true
		}
	}
	return max(0, total-len(covered)), total
}
