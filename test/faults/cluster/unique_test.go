//go:build integration

package cluster_test

import (
	"context"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"
	"uuid"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/test/harness"
)

// uniquePublishes is the number of concurrent publishes of one unique key.
const uniquePublishes = 1000

// executionOwnedBy returns a new execution whose shard belongs to node.
func executionOwnedBy(t *testing.T, node *harness.Node) string {
	t.Helper()
	nc, err := mesh.Connect(t.Context(), mesh.ConnectOptions{URL: node.URL, Timeout: harness.Timeout})
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()
	var owned wire.ShardCoverage
	harness.Await(t, node.Name+" owns a router shard", func() bool {
		ctx, cancel := context.WithTimeout(t.Context(), harness.Timeout)
		defer cancel()
		pages, _ := meshtest.Gather[wire.QueuesPage](ctx, nc, wire.OpQueues.Subject, wire.QueuesRequest{Limit: 1}, 0) // a failure is retried
		for _, page := range pages {
			if page.Instance == node.Name {
				owned = page.ShardCoverage
			}
		}
		return len(owned.Shards) > 0
	})
	for {
		if execution := uuid.NewV4().String(); slices.Contains(owned.Shards, shardhost.NewRouterShards(owned.Total).ForQueue(scope.ScopedName(execution, "unique"))) {
			return execution
		}
	}
}

// startUniquePublishes publishes one unique key concurrently to a queue that victim owns, and returns after the
// first receipt. Half of the publishes wait for killAndCheck, which kills victim while they are running. As many
// publishes of a second key start with them, so that the kill also interrupts the race for a free key.
// killAndCheck then checks that one message is stored for each key.
func startUniquePublishes(t *testing.T, nodes *harness.Nodes, c *client.Client, victim *harness.Node) (killAndCheck func()) {
	t.Helper()
	execution, killing := executionOwnedBy(t, victim), make(chan struct{})
	results := map[string]chan client.Result{"held": make(chan client.Result, uniquePublishes), "free": make(chan client.Result, uniquePublishes)}
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	var running sync.WaitGroup
	t.Cleanup(func() { cancel(); running.Wait() })
	publish := func(key string, i int) {
		if i%2 == 1 {
			select {
			case <-killing:
			case <-ctx.Done():
			}
		}
		r, err := c.Publish(ctx, client.Queue(execution, "unique"), []byte(strconv.Itoa(i)), client.UniqueKey(key))
		results[key] <- client.Result{Receipt: r, Err: err}
	}
	for i := range uniquePublishes {
		running.Go(func() { publish("held", i) })
		if i%2 == 1 {
			running.Go(func() { publish("free", i) })
		}
	}
	results["held"] <- harness.Receive(t, "the first receipt", results["held"])
	return func() {
		t.Helper()
		close(killing)
		victim.Kill()
		running.Wait()
		for key, receipts := range results {
			close(receipts)
			// This publish certainly reaches the shard's next owner.
			last := harness.Publish(t, c, client.Queue(execution, "unique"), "last", client.UniqueKey(key))
			stored := 0
			for r := range receipts {
				if r.Err != nil || r.Receipt.MessageID != last.MessageID || r.Receipt.Duplicate != r.Receipt.KeyHeld {
					t.Fatalf("key %s: got %+v and %v, want a receipt for message %s", key, r.Receipt, r.Err, last.MessageID)
				}
				if !r.Receipt.KeyHeld {
					stored++
				}
			}
			if stored != 1 {
				t.Errorf("key %s: got %d receipts for a stored message, want 1", key, stored)
			}
		}
		if ready := nodes.Queue(execution, "unique").Ready; ready != 2 {
			t.Errorf("got %d ready messages, want one for each of the 2 keys", ready)
		}
	}
}
