package harness

import (
	"strconv"

	"github.com/waybill-mq/waybill/internal/shard/shardmap"
)

// RouterShards is the number of router shards of a new mesh, unless the test passes --shards or sets DefaultShards. It is
// larger than the default of `waybill up`, so that tests cover operations that span shards. Opening them takes much of the
// time of a short test, so it is 4 in `make test` and 16 with the build tag "integration".
const RouterShards = routerShards

// DefaultShards is an environment entry that restores the default number of router shards.
const DefaultShards = "WAYBILL_SHARDS=0"

// withRouterShards prepends the setting of RouterShards to env, unless the mesh has a stored count.
func withRouterShards(env []string, isStored bool) []string {
	if isStored {
		return env
	}
	return append([]string{"WAYBILL_SHARDS=" + strconv.Itoa(RouterShards)}, env...)
}

// ExecutionInShard returns an execution id of the form <prefix>-<number> whose queues are in the given one of the
// RouterShards. Larger shard numbers wrap around.
func ExecutionInShard(prefix string, shard int) string {
	for i := 0; ; i++ {
		if id := prefix + "-" + strconv.Itoa(i); shardmap.ExecutionIndex(id, RouterShards) == shard%RouterShards {
			return id
		}
	}
}
