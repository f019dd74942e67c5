package control

import (
	"fmt"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
)

// The first shard has more messages, which may have started before the second shard's last one.
func TestList_MergesRunningMessagesUpToTruncatedShard(t *testing.T) {
	nc := meshtest.Connect(t, meshtest.Server(t))
	for i, next := range []string{hasMore, ""} {
		page := wire.MessagesPage{Next: next, Load: []wire.WorkerLoad{{WorkerID: "w", Running: 2}}}
		for _, at := range []int64{1, 3} {
			page.Messages = append(page.Messages, wire.ListedMessage{StartedAt: time.Unix(at+int64(i), 0)})
		}
		meshtest.Reply(t, nc, wire.OwnerSubject(shardmap.Name("router", i), VerbRunning), page)
	}
	c := &Coordinator{Conn: nc, ShardCount: 2}
	page, err := c.list(t.Context(), wire.MessagesRequest{State: wire.StateRunning, Load: true})
	var next RunningCursor
	if err != nil || decodeCursor(page.Next, &next) != nil {
		t.Fatalf("got %+v and %v, want a page with a cursor", page, err)
	}
	shardtest.Equal(t, "messages, cursor and load", fmt.Sprint(len(page.Messages), next.StartedAt/1e9, page.Load[0].Running), "3 3 4")
}
