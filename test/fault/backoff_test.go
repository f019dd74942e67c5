package fault_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestFIFOBackoff_ReleaseSurvivesCrash(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	c := m.Connect()
	first, second := publish(t, c, "e", "r", nil), publish(t, c, "e", "r", nil)
	work(t, c, "e", "r", func(context.Context, *client.Delivery) error { return errOnPurpose }, client.FIFO(), client.Backoff(time.Hour))
	harness.Await(t, "the backoff starts", func() bool { return m.Queue("e", "r").Counters[protocol.CountRetried] == 1 })
	requireNoError(t, c.Close(t.Context()))
	m.Kill()
	m.Restart()
	if got := m.Run("delayed", "ls").Stdout; !strings.Contains(got, first) || !strings.Contains(got, errOnPurpose.Error()) {
		t.Fatalf("delayed ls printed %q, want %s and its error", got, first)
	}
	if got := m.Run("delayed", "release", "e/r"); got.Stdout != "released 1 message\n" {
		t.Fatalf("delayed release: got %+v, want 1 released message", got)
	}
	m.Kill()
	m.Restart()
	h := newManualHandler()
	h.results <- nil
	h.results <- nil
	work(t, m.Connect(), "e", "r", h.run, client.FIFO())
	wantDelivery(t, h.next(t), first, 2, 0)
	wantDelivery(t, h.next(t), second, 1, 0)
}
