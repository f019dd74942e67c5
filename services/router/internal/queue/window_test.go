package queue_test

import (
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
)

func TestWindow_DelaysOnlyItsUserAndHoldsWastedBytes(t *testing.T) {
	f := shardtest.New(t)
	entries := map[string]*broker.Entry{}
	for _, name := range []string{"a/1", "a/2", "a/3", "b/1"} { // each names a queue and a worker of the user a or b
		f.Subscribe(name, wire.Subscription{Queue: name}).WindowBytes.Store(1000)
		entries[name] = f.Enqueue(name, 0, name)
		entries[name].Size = 1000
	}
	dispatch := func() string {
		var all []string
		f.Consumers.Tick()
		f.Dispatch(func(e *broker.Entry, c *queue.Consumer, _ *broker.Message) {
			c.Occupy(e)
			all = append(all, c.Worker.ID)
		})
		return strings.Join(all, " ")
	}
	consumer := func(name string) *queue.Consumer { return f.Queues.Lookup(name).Consumers[0] }
	shardtest.Equal(t, "at first", dispatch(), "a/1 b/1")
	consumer("a/1").Release(entries["a/1"], nil)
	shardtest.Equal(t, "after a completed delivery", dispatch(), "a/2")
	consumer("a/2").Waste(entries["a/2"])
	consumer("a/2").Release(entries["a/2"], nil)
	shardtest.Equal(t, "after a wasted delivery", dispatch(), "")
	f.Advance(time.Duration(f.Consumers.NextDeadline() - f.Clock.Now))
	shardtest.Equal(t, "at the next deadline", dispatch(), "a/3")
}
