package router_test

import (
	"encoding/json"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// While the log is full, publishes are refused. Those already accepted are stored and acknowledged
// once space is available.
func TestPublish_RefusedWhileLogIsFull(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.startRouter("a", withOneShard)
	f.mustPublish("r")
	js, err := jetstream.New(f.nc)
	f.must(err)
	setMaxBytes := func(bytes int64) {
		stream, err := js.Stream(f.timeoutContext(), shardmap.StreamName("router", 0))
		f.must(err)
		config := stream.CachedInfo().Config
		config.MaxBytes, config.Discard = bytes, jetstream.DiscardNew
		_, err = js.UpdateStream(f.timeoutContext(), config)
		f.must(err)
	}
	setMaxBytes(1)
	inbox, replies := f.nc.NewInbox(), make(chan *nats.Msg, 100000)
	_, err = f.nc.ChanSubscribe(inbox, replies)
	f.must(err)
	sent, stored, refused := 0, 0, 0
	collect := func() {
		for len(replies) > 0 {
			m := <-replies
			if e := protocol.ParseErrorBody(m.Data); e != nil {
				if e.Code != protocol.CodeUnavailable {
					t.Fatalf("refused with %v, want UNAVAILABLE", e)
				}
				refused++
				continue
			}
			var ack protocol.PublishAck
			f.must(json.Unmarshal(m.Data, &ack))
			stored++
		}
	}
	f.await("a refusal", func() bool {
		sent++
		f.must(f.nc.PublishRequest(clientwire.PublishQueueSubject("e1", "r"), inbox, []byte("x")))
		collect()
		return refused > 0
	})
	if stored > 0 {
		t.Errorf("%d publishes were acknowledged while the log was full", stored)
	}
	setMaxBytes(-1)
	f.await("all replies", func() bool { collect(); return stored+refused == sent })
	f.mustPublish("r")
	if q := f.queue("r"); q.Ready != int64(stored)+2 {
		t.Errorf("got %d ready, want %d acknowledged plus 2", q.Ready, stored)
	}
}
