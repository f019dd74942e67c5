package remote

import (
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

const (
	timedOut    = string(protocol.CodeTimeout)
	unavailable = string(protocol.CodeUnavailable)
)

// publishOnce publishes to queue "q" with a deduplication ID.
func (f *fixture) publishOnce(id byte) {
	f.t.Helper()
	m := &message.Message{ID: protocol.MessageID{id}, PublishedAt: int64(id), Body: []byte{'0' + id}}
	if err := f.Publish(broker.Publish{Queue: "q", Dedup: "once", Message: m}); err != nil {
		f.t.Fatal(err)
	}
	f.advance(0)
}

func TestPublish_WaitsForQueueMetadataCommit(t *testing.T) {
	run(t, func(f *fixture) {
		f.ledger.stalled = true
		f.publishOnce(1)
		f.wantWritten("")
		f.ledger.stalled = false
		f.advance(0)
		f.wantWritten("1")
	})
}

func TestPublish_LateConfirmationRepliesToWaitingDuplicates(t *testing.T) {
	run(t, func(f *fixture) {
		f.publishOnce(1)
		f.publishOnce(2)
		f.advance(time.Minute)
		f.wantEvents()
		f.finish(0, nil)
		f.wantEvents("stored", "stored")
		f.publishOnce(3)
		f.wantEvents("stored")
		want(f, "receipt", f.shard.receipt, broker.Receipt{Seq: 1, Duplicate: true, ID: protocol.MessageID{1}})
		f.wantWritten("1")
		f.advance(protocol.DedupWindow)
		f.publishOnce(4)
		f.wantWritten("14")
	})
}

func TestPublish_IgnoresDuplicateConfirmation(t *testing.T) {
	run(t, func(f *fixture) {
		f.publishOnce(1)
		for _, err := range []error{nil, nil, driver.ErrUnroutable} {
			f.finish(0, err)
		}
		f.wantEvents("stored")
		f.wantWritten("1")
		want(f, "published", f.ledger.counts[ledger.Published], 1)
	})
}

func TestPublish_LostConfirmationReusesMessageID(t *testing.T) {
	run(t, func(f *fixture) {
		f.publishOnce(1)
		f.finish(0, driver.ErrUnconfirmed)
		f.wantEvents(timedOut)
		want(f, "published", f.ledger.counts[ledger.Published], 0)
		want(f, "Unconfirmed", f.Activity("q").Unconfirmed, true)
		f.publishOnce(2)
		want(f, "ID of the repeated publish", f.conn.written[1].Message.ID, protocol.MessageID{1})
	})
}

func TestPublish_FailedWriteFreesDedupID(t *testing.T) {
	run(t, func(f *fixture) {
		f.publishOnce(1)
		f.publishOnce(2)
		f.finish(0, driver.ErrNotWritten)
		f.wantEvents(unavailable, unavailable)
		f.publishOnce(3)
		want(f, "ID of the repeated publish", f.conn.written[1].Message.ID, protocol.MessageID{3})
	})
}

func TestPublish_DeclaresAgainOnceIfUnroutable(t *testing.T) {
	run(t, func(f *fixture) {
		f.publishOnce(1)
		f.conn.queues["q"].exists = false
		f.finish(0, driver.ErrUnroutable)
		want(f, "queue exists", f.conn.queues["q"].exists, true)
		f.wantEvents()
		f.finish(1, driver.ErrUnroutable)
		f.wantEvents(unavailable)
		f.wantWritten("11")
	})
}

func slotKey(index uint32, number uint64) ledger.DedupKey {
	return ledger.NewSlotKey("", clientwire.PublishSlot{Session: 1, Index: index, Number: number})
}

func TestPublish_SlotHoldsOnlyItsLatestMessage(t *testing.T) {
	run(t, func(f *fixture) {
		publish := func(number byte) {
			m := &message.Message{ID: protocol.MessageID{number}, Body: []byte{'0' + number}}
			if err := f.Publish(broker.Publish{Queue: "q", Slot: slotKey(0, uint64(number)), Message: m}); err != nil {
				t.Fatal(err)
			}
			f.advance(0)
		}
		publish(1)
		publish(1)
		publish(2)
		f.wantEvents(timedOut) // the waiting duplicate
		publish(1)
		f.wantEvents(timedOut)
		f.finish(0, nil)
		f.finish(1, nil)
		publish(2)
		f.wantEvents("stored", "stored", "stored")
		want(f, "message of the receipt", protocol.MessageID(f.shard.receipt.ID), protocol.MessageID{2})
		publish(3)
		f.finish(2, driver.ErrNotWritten)
		publish(2)
		f.wantEvents(unavailable, timedOut)
		publish(3)
		f.wantWritten("1233")
	})
}

func TestDedupCache_BusySlotEvictsNothing(t *testing.T) {
	var cache dedupCache
	earlier := []*broker.Publish{{Queue: "q", Dedup: "id", Message: new(message.Message)}, {Queue: "q", Slot: slotKey(0, 1)}}
	for _, p := range earlier {
		cache.Deduplicate(p, nil)
	}
	for n := range uint64(2*maxMapEntries + 1) {
		cache.Deduplicate(&broker.Publish{Queue: "q", Slot: slotKey(1, n+1)}, nil)
	}
	for _, p := range earlier {
		if !cache.IsDuplicate(p) {
			t.Errorf("the cache forgot %+v", *p)
		}
	}
}
