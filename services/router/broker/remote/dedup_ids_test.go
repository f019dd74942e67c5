package remote

import (
	"errors"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
)

func TestDedupCache_KeepsIDsForWholeWindow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var cache dedupCache
		m := new(message.Message)
		publish := func(n int) *broker.Publish { return &broker.Publish{Queue: "q", Dedup: strconv.Itoa(n), Message: m} }
		for n := range 2*maxMapEntries + 1 {
			cache.Deduplicate(publish(n), nil)
		}
		synctest.Sleep(protocol.DedupWindow)
		if err := cache.CheckRoom(publish(-1)); err != nil || !cache.IsDuplicate(publish(0)) {
			t.Errorf("got the error %v and duplicate=%t at the end of the window, want a duplicate", err, cache.IsDuplicate(publish(0)))
		}
		synctest.Sleep(time.Second)
		if err := cache.CheckRoom(publish(0)); err != nil || cache.ids.entries != nil {
			t.Errorf("got the error %v and %d IDs after the window, want none", err, len(cache.ids.entries))
		}
	})
}

func TestDedupCache_RefusesOnlyNewIDsAtLimit(t *testing.T) {
	var cache dedupCache
	publish := func(user, id string) *broker.Publish {
		return &broker.Publish{Queue: "q", Dedup: id, Message: &message.Message{Publisher: user}}
	}
	cache.Deduplicate(publish("ann", "known"), nil)
	wantFull := func(p *broker.Publish, want bool) {
		t.Helper()
		if err := cache.CheckRoom(p); errors.Is(err, ledger.ErrDedupFull) != want {
			t.Errorf("got %v for the ID %q of %q with %d IDs, want a refusal: %t", err, p.Dedup, p.Message.Publisher, len(cache.ids.order), want)
		}
	}
	fill := func(n int) {
		for first := cache.ids.order[0]; len(cache.ids.order) < n; {
			cache.ids.put(first.key, first.entry, first.owner)
		}
	}
	fill(maxDedupIDs / 8 * 7)
	wantFull(publish("ann", "new"), true)
	wantFull(publish("bob", "new"), false)
	fill(maxDedupIDs)
	wantFull(publish("", "new"), true)
	wantFull(publish("ann", "known"), false)
	wantFull(publish("ann", ""), false)
}
