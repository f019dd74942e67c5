package remote

import (
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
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
