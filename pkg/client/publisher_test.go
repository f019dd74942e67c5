package client

import (
	"slices"
	"sync/atomic"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// A publish that times out frees its slot. Its late reply must not complete the publish that reuses
// the slot.
func TestPublisher_IgnoresLateReplyForReusedSlot(t *testing.T) {
	t.Parallel()
	var got []string
	expired := &call{number: 1}
	current := &call{number: 2, done: func(r *Receipt, err error) {
		if err != nil {
			t.Fatal(err)
		}
		got = append(got, r.MessageID)
	}}
	p := &Publisher{c: &Client{}, calls: make([]atomic.Pointer[call], 1), freeSlots: make(chan int, 1)}
	p.calls[0].Store(current)
	reply := func(c *call, id string) {
		subject := c.replySubject(clientwire.PublishStamp{Producer: "inbox.1"}, clientwire.PublishSlot{}, false)
		p.receive(&nats.Msg{Subject: subject, Data: []byte(`{"message_id":"` + id + `"}`)})
	}
	reply(expired, "expired")
	reply(current, "current")
	if want := []string{"current"}; !slices.Equal(got, want) {
		t.Errorf("got receipts %q, want %q", got, want)
	}
}
