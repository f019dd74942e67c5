package single_test

import (
	"context"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestGroupRateLimit_ServesNewGroupsAfterCleanRestart(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	serve := func(want uint64, groups ...string) {
		t.Helper()
		c := m.Connect()
		w := work(t, c, "e", "r", func(context.Context, *client.Delivery) error { return nil }, client.FIFO(), client.GroupRateLimit("1/24h"))
		for _, group := range groups {
			if _, err := c.Publish(t.Context(), client.Queue("e", "r"), nil, client.MessageGroup(group)); err != nil {
				t.Fatal(err)
			}
		}
		harness.Await(t, "one message of each group", func() bool { return m.Queue("e", "r").Counters[wire.CountAcknowledged] >= want })
		if err := w.Stop(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	serve(1, "old")
	m.Terminate()
	m.Exit(time.Minute)
	m.Restart()
	serve(6, "old", "a", "b", "c", "d", "e")
	if got := m.Queue("e", "r").Counters[wire.CountDelivered]; got != 6 {
		t.Errorf("got %d deliveries, want 6", got)
	}
}
