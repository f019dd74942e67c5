//go:build integration

package artemis_test

import (
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// A command must not report a message as settled if it may be inside Artemis.
func TestSearch_ReportsUnsearchableMessages(t *testing.T) {
	t.Parallel()
	server := live.StartArtemis(t)
	p := newFixture(t, server, server.URL())
	wantError := func(want string, args ...string) {
		t.Helper()
		if r := p.mesh.Run(args...); r.Code == 0 || !strings.Contains(r.Stderr, want) {
			t.Errorf("%v: got %+v, want an error with %q", args, r, want)
		}
	}
	id := p.publish(client.Queue("e", "r"), "x").MessageID
	harness.Await(t, "the ready message", func() bool { return p.mesh.Queue("e", "r").Ready == 1 })
	for _, command := range [][]string{{"message", "cancel", id}, {"message", "history", id}, {"queue", "peek", "e/r"}} {
		wantError("/queue/e/r", command...)
	}
	if got := p.server.Depth(t, "e/r"); got != 1 {
		t.Errorf("got %d messages on the broker, want 1", got)
	}
}
