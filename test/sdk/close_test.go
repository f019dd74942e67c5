package sdk_test

import (
	"sync/atomic"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/protocol"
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
