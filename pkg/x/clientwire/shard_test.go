package clientwire_test

import (
	"testing"

	"github.com/cespare/xxhash/v2"

	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

func TestShardOf_HashesExecutionOrTopic(t *testing.T) {
	const shards = 1 << 20
	for queue, key := range map[string]string{
		"/queue/run/parse": "run", "/queue/run/store": "run", "/topic/orders": "orders", "orders::@mail": "orders", "/jobs/mail": "/jobs/mail",
	} {
		if got, want := clientwire.ShardOf(queue, shards), int(xxhash.Sum64String(key)%shards); got != want {
			t.Errorf("%s: got shard %d, want %d", queue, got, want)
		}
	}
}
