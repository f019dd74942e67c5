package delivery

import (
	"bytes"
	"encoding/json"
	"slices"
	"strconv"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
)

// A message on a remote broker leaves no record in the ledger, so its history is stored as a metadata entry
// when it expires. The key is historyKeyPrefix and a slot number. The value is the message ID followed by JSON.
const (
	historyKeyPrefix = "expired/"
	historySlots     = 256 // per shard
)

// storeHistory stores the history of e in the next slot, unless e's store keeps it. Each owner of the shard starts at
// slot 0.
func (x *Expirer) storeHistory(e *broker.Entry) {
	store := x.Stores.Of(e)
	if store.KeepsHistory() {
		return
	}
	m := store.Message(e)
	if m == nil {
		return
	}
	history, err := json.Marshal(shardhost.HistoryOf(&ledger.EntryHistory{
		Ledger: x.ShardName, Message: m, Meta: store.Meta(e), EndedAt: x.Clock.Wall, FinalState: ledger.Discarded, SettledBy: *ledger.ExpiryWorker,
	}))
	if err == nil {
		err = x.Ledger.PutMetadata(historyKeyPrefix+strconv.Itoa(x.nextHistory), slices.Concat(e.ID[:], history), nil)
	}
	if err != nil {
		x.Queues.EntryLogger(e).Error("failed to store the history of an expired message", "error", err)
	}
	x.nextHistory = (x.nextHistory + 1) % historySlots
}

// Histories returns the stored histories of a remote message that has expired.
func (x *Expirer) Histories(id protocol.MessageID) (all []wire.History) {
	for slot := range historySlots {
		value := x.Ledger.Metadata(historyKeyPrefix + strconv.Itoa(slot))
		var history wire.History
		if rest, found := bytes.CutPrefix(value, id[:]); found && json.Unmarshal(rest, &history) == nil {
			all = append(all, history)
		}
	}
	return all
}
