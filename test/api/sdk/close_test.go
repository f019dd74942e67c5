package sdk_test

import (
	"context"
	"sync/atomic"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

func TestClientClose_OmitsReportedPublishErrors(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct{ firstReply, want protocol.Code }{
		"returned": {protocol.CodeNotFound, protocol.CodeNotFound},
		"retried":  {protocol.CodeUnavailable, ""},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := startFakeMesh(t)
			accept := s.publishHandler()
			var refused atomic.Bool
			s.onPublish(func(m *nats.Msg) {
				if refused.Swap(true) {
					accept(m)
					return
				}
				respondError(m, protocol.Errorf(tc.firstReply, "refused by the test"))
			})
			c := s.connect()
			_, err := c.Publish(t.Context(), queue, nil)
			wantCode(t, err, tc.want)
			if err := c.Close(t.Context()); err != nil {
				t.Errorf("Close() = %v, want nil", err)
			}
		})
	}
}

// The registry answers a keepalive that overlaps the deregistration with "unknown". A registration
// in response would restore the worker until its keepalive timeout.
func TestClientClose_DoesNotRegisterAfterDeregistering(t *testing.T) {
	t.Parallel()
	s := startFakeMesh(t)
	c := s.connect()
	s.work(c, func(context.Context, *client.Delivery) error { return nil })
	s.deregistering.Add(1)
	defer s.deregistering.Done()
	closed := make(chan error, 1)
	go func() { closed <- c.Close(t.Context()) }()
	last := receive(t, s.deregistrations).Revision
	s.respond(receive(t, s.keepalives), clientwire.KeepaliveReply{Known: false})
	if err := receive(t, closed); err != nil { // Close stops waiting for the reply after 2 s
		t.Fatal(err)
	}
	for len(s.registrations) > 0 {
		if got := (<-s.registrations).Revision; got > last {
			t.Errorf("got a registration with revision %d, want none after the deregistration of revision %d", got, last)
		}
	}
}
