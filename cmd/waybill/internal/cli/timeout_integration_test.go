//go:build integration

package cli

import (
	"context"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
)

// The subscriber stands for a service that dies after it has received a request.
func TestTimeout_RequestForNamedMessagesEndsWithUnknownOutcome(t *testing.T) {
	t.Parallel()
	const id, other = "018f0000-0000-7000-8000-000000000001", "018f0000-0000-7000-8000-000000000002"
	nc := meshtest.Connect(t, meshtest.Server(t))
	if _, err := nc.Subscribe("wb.>", func(*nats.Msg) {}); err != nil {
		t.Fatal(err)
	}
	if err := nc.Flush(); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	defer time.AfterFunc(2*requestTimeout, cancel).Stop()
	var running sync.WaitGroup
	for command, want := range map[string]string{
		"dlq edit " + id + " --payload -": "outcome is unknown",
		"dlq redrive " + id:               "outcome is unknown",
		"dlq redrive " + id + " " + other: "outcome is unknown",
		"dlq discard " + id:               "outcome is unknown",
		"message cancel " + id:            "outcome is unknown",
		"message delayed release " + id:   "outcome is unknown",
		"message delayed cancel " + id:    "outcome is unknown",
		"mesh audit":                      "timed out\n",
	} {
		running.Go(func() {
			var out strings.Builder
			code := Run(ctx, strings.Fields(command+" --nats "+nc.ConnectedUrl()), "v1", strings.NewReader("x"), &out, &out)
			if code != ExitTimeout || !strings.Contains(out.String(), want) {
				t.Errorf("%s: got exit code %d and %q, want %d and %q", command, code, out.String(), ExitTimeout, want)
			}
		})
	}
	running.Wait()
}
