package router_test

import (
	"context"
	"slices"
	"strconv"
	"sync"
	"testing"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// publishBatch publishes 100 messages, retries the rejected ones, and returns the
// log sequence of each.
func (f *fixture) publishBatch(c *client.Client, route string) []uint64 {
	f.Helper()
	stored := make([]uint64, 100)
	f.await("the batch to be stored", func() bool {
		var missing []int
		for i, seq := range stored {
			if seq == 0 {
				missing = append(missing, i)
			}
		}
		results, err := c.PublishMany(f.Context(), slices.Repeat([]client.Message{{To: client.Queue("e1", route)}}, len(missing)))
		for i, r := range results {
			if r.Err == nil {
				stored[missing[i]] = r.Receipt.Seq
			} else if protocol.CodeOf(r.Err) != protocol.CodeUnavailable {
				f.Fatalf("got %v, want a receipt or UNAVAILABLE during a planned move", r.Err)
			}
		}
		return err == nil
	})
	return stored
}

func TestPublishMany_KeepsOrderWhileShardsMove(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	owner := f.startRouter("first", nil)
	c, err := client.Connect(f.timeoutContext(), f.url)
	f.must(err)
	t.Cleanup(func() { f.must(c.Close(context.Background())) })
	var stopping sync.WaitGroup
	defer stopping.Wait()
	var stored []uint64
	for round := range 3 {
		name, leaving := "next"+strconv.Itoa(round), owner
		owner = f.startRouter(name, nil)
		for range 8 {
			stored = append(stored, f.publishBatch(c, "r")...)
		}
		stopping.Go(func() { f.check(leaving.Stop(context.Background())) })
		for range 24 {
			stored = append(stored, f.publishBatch(c, "r")...)
		}
		stopping.Wait()
		f.await("all shards to move", func() bool { return f.ownedShards(name) == 4 })
	}
	if !slices.IsSorted(stored) {
		t.Error("messages were stored out of order")
	}
	if got := f.queue("r").Ready; got != int64(len(stored)) {
		t.Errorf("got %d stored messages, want %d", got, len(stored))
	}
}
