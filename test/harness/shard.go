package harness

import (
	"strconv"

	"github.com/waybill-mq/waybill/internal/shard/shardmap"
)

// RouterShards is the default number of router shards.
const RouterShards = 16

// ExecutionInShard returns an execution id of the form <prefix>-<number> whose queues are in the given one of the
// RouterShards. Larger shard numbers wrap around.
func ExecutionInShard(prefix string, shard int) string {
	for i := 0; ; i++ {
		if id := prefix + "-" + strconv.Itoa(i); shardmap.ExecutionIndex(id, RouterShards) == shard%RouterShards {
			return id
		}
	}
}
