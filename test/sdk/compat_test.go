package sdk_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Routers without named queue support yield UNSUPPORTED with a remedy, whereas having no routers
// yields UNAVAILABLE.
func TestEnqueue_DetectsRoutersWithoutJobSupport(t *testing.T) {
	s := startFakeMesh(t)
	c := s.connect()
	soon, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	if _, err := c.Enqueue(soon, "mail", "send", []byte("{}")); protocol.CodeOf(err) != protocol.CodeUnavailable {
		t.Errorf("without routers: %v", err)
	}
	s.on(protocol.SubjectQueues, func(m *nats.Msg) { s.respond(m, protocol.QueuesPage{}) })
	s.flush()
	if _, err := c.Enqueue(t.Context(), "mail", "send", []byte("{}")); protocol.CodeOf(err) != protocol.CodeUnsupported || !strings.Contains(err.Error(), "publish to a route or topic") {
		t.Errorf("with routers that lack job support: %v", err)
	}
}
