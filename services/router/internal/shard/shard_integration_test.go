//go:build integration

package shard

import (
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/internal/ingress/publish"
)

func TestSubmit_ReleasesPublishesBehindDuplicatesWithoutCommit(t *testing.T) {
	t.Parallel()
	const size, publishes = 1 << 20, 8
	f := newFixture(t, nil)
	replies, start := f.newInbox(), time.Now()
	for range publishes {
		f.must(f.Submit(&publish.Request{
			Route: &publish.Route{Queue: orders}, Size: size, Dedup: "id", Reply: replies.Subject,
			Message: message.Message{ID: protocol.MessageID{1}, Body: make([]byte, size)},
		}))
	}
	for range publishes {
		f.receive(replies)
	}
	if took := time.Since(start); took >= idleInterval {
		t.Errorf("got the receipts after %v, want them before the idle tick at %v", took, idleInterval)
	}
	f.wantCounts("after the duplicates", orders, counts{ready: 1, published: 1})
}
