//go:build integration

package artemis_test

import (
	"strings"
	"testing"

	"github.com/go-stomp/stomp/v3"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/services/router/broker/brokertest/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// A command must not report a message as settled if it may be among those that Artemis cannot search.
func TestSearch_ReportsUnsearchableMessages(t *testing.T) {
	t.Parallel()
	const externalID, delayed = "018f0000-0000-8000-8000-000000000001", 10_001
	server := live.StartArtemis(t)
	p := newFixture(t, server, server.URL())
	wantError := func(want string, args ...string) {
		t.Helper()
		if r := p.mesh.Run(args...); r.Code == 0 || !strings.Contains(r.Stderr, want) {
			t.Errorf("%v: got %+v, want an error with %q", args, r, want)
		}
	}
	id := p.publish(client.Queue("e", "r"), "x").MessageID
	wantError("an external message has no id", "message", "cancel", externalID)

	conn, delay := p.externalConn(), stomp.SendOpt.Header("AMQ_SCHEDULED_DELAY", "3600000")
	for range delayed {
		if err := conn.Send("/queue/e/r", "", nil, delay); err != nil {
			t.Fatal(err)
		}
	}
	harness.Await(t, "the delayed messages", func() bool { return p.mesh.Queue("e", "r").Delayed == delayed })
	wantError("cannot be searched now: /queue/e/r", "message", "history", externalID)
	if r := p.mesh.Run("message", "cancel", id); r.Code != 0 {
		t.Errorf("got %+v, want the ready message to be cancelled", r)
	}
}
