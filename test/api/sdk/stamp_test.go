package sdk_test

import (
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

func TestPublishMany_StampsPredecessorAndRouterTime(t *testing.T) {
	t.Parallel()
	s := startFakeMesh(t)
	replies := make(chan string, 4)
	s.onPublish(func(m *nats.Msg) {
		replies <- m.Reply
		s.respond(m, protocol.PublishAck{})
	})
	other, start := client.Queue("run", "other"), time.Now()
	_, err := s.connect().PublishMany(t.Context(), []client.Message{{To: queue}, {To: other}, {To: queue, Data: make([]byte, 9<<20)}, {To: queue}, {To: other}})
	wantCode(t, err, protocol.CodePayloadTooLarge)
	for _, want := range [][2]uint64{{1, 0}, {2, 0}, {4, 1}, {5, 2}} {
		stamp, err := clientwire.ParsePublishStamp(receive(t, replies))
		if got := [2]uint64{stamp.Sequence, stamp.Previous}; err != nil || got != want {
			t.Errorf("sequence and predecessor: got %v (%v), want %v", got, err, want)
		}
		ttl := time.Duration(stamp.ExpiresMs-fakeRouterTimeMs) * time.Millisecond
		if ttl < clientwire.PublishTTL || ttl > clientwire.PublishTTL+time.Since(start) {
			t.Errorf("expires %v after the router's time, want %v", ttl, clientwire.PublishTTL)
		}
	}
}
