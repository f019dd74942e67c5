//go:build integration

package diagnosis_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestStalledQueue_IsReportedWithCauseUntilItDelivers(t *testing.T) {
	t.Parallel()
	const queue, cause = "/queue/shop/orders", wire.StallGroupBlocked
	m := harness.Start(t, "--shards", "1", "--config", harness.WriteConfig(t, harness.ShortStallThreshold))
	c := m.Connect()
	deliveries, _ := harness.WorkManually(t, c, "shop", "orders", client.FIFO(), client.OnDeadLetter(protocol.DeadLetterBlock))
	for _, payload := range []string{"first", "second"} {
		harness.Publish(t, c, client.Queue("shop", "orders"), payload, client.MessageGroup("g"))
	}
	harness.Receive(t, "the first message", deliveries).End <- client.Reject(errors.New("invalid"))
	harness.Await(t, "the dead letter", func() bool { return len(m.DeadLetters(queue)) == 1 })

	stall := m.AwaitStall(queue, cause)
	if stall.Remedy != cause.Remedy() || stall.Detail == "" || stall.Since.IsZero() {
		t.Errorf("got the stall %+v, want its remedy, detail and start", stall)
	}
	// A stalled queue does not fail the diagnostic. A slow machine can delay a listing beyond its timeout.
	for name, report := range map[string]func() string{
		"queue ls":        func() string { return m.Run("queue", "ls").Stdout },
		"queue show":      func() string { return m.Run("queue", "show", "shop/orders").Stdout },
		"diagnose":        func() string { return m.Run("mesh", "diagnose").Stdout },
		"HTTP diagnostic": func() string { return awaitHealthy(t, m, "?format=json", "") },
	} {
		harness.Await(t, name+" to report the stall", func() bool {
			text := report()
			t.Logf("%s:\n%s", name, text)
			return strings.Contains(text, queue) && strings.Contains(text, string(cause)) && strings.Contains(text, stall.Detail) && strings.Contains(text, stall.Remedy)
		})
	}

	if _, err := m.Discard(wire.DLQOpRequest{Queue: queue}); err != nil {
		t.Fatal(err)
	}
	harness.Receive(t, "the second message", deliveries).End <- nil
	m.AwaitStallEnd(queue, cause)
}
