package migrate

import (
	"slices"
	"strings"

	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/remote/brokerpool"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

// recordRetired records the brokers that are in previous but not in current.
func (mg *Migrator) recordRetired(previous, current *brokerpool.Placement) {
	for _, b := range previous.Brokers {
		if current.BrokerByID(b.ID) == nil {
			mg.retired = append(mg.retired, b.ID)
		}
	}
}

// cleanUpRetiredBrokers deletes the metadata of retired brokers once they are detached, because a
// new broker may reuse the id.
func (mg *Migrator) cleanUpRetiredBrokers() {
	mg.retired = slices.DeleteFunc(mg.retired, func(id string) bool {
		if slices.ContainsFunc(mg.Stores.Remotes, func(r *stores.Remote) bool { return r.ID == id }) {
			return false
		}
		if mg.Stores.Placement.BrokerByID(id) == nil {
			mg.deleteBrokerMetadata(id)
		}
		return true
	})
}

// deleteBrokerMetadata deletes the ledger metadata of a broker's queues. Messages that remain on
// the broker count as discarded.
func (mg *Migrator) deleteBrokerMetadata(id string) {
	var keys, queues []string
	for key, value := range mg.Ledger.AllMetadata() {
		if strings.HasPrefix(key, broker.QueueMetadataKey(id, "")) || strings.HasPrefix(key, broker.RetryStateKey(id, "")) {
			keys = append(keys, key)
		}
		if queue, ok := strings.CutPrefix(key, broker.QueueMetadataKey(id, "")); ok && broker.RecordsQueue(value) {
			queues = append(queues, queue)
		}
	}
	for _, key := range keys {
		if err := mg.Ledger.PutMetadata(key, nil, nil); err != nil {
			mg.Log.Error("failed to delete metadata of retired broker", "broker", id, "error", err)
		}
	}
	for _, name := range queues {
		mg.OnBrokerRetired(name, id)
	}
}
