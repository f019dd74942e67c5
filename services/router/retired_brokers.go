package router

import (
	"slices"
	"strings"

	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/brokerpool"
)

// recordRetired records the brokers that are in previous but not in current.
func (m *migrations) recordRetired(previous, current *brokerpool.Placement) {
	for _, b := range previous.Brokers {
		if current.BrokerByID(b.ID) == nil {
			m.retired = append(m.retired, b.ID)
		}
	}
}

// cleanUpRetiredBrokers deletes the metadata of retired brokers once they are detached, because a
// new broker may reuse the id.
func (sh *shard) cleanUpRetiredBrokers() {
	sh.migrations.retired = slices.DeleteFunc(sh.migrations.retired, func(id string) bool {
		if slices.ContainsFunc(sh.remotes, func(r *shardRemote) bool { return r.ID == id }) {
			return false
		}
		if sh.placement.BrokerByID(id) == nil {
			sh.deleteBrokerMetadata(id)
		}
		return true
	})
}

// deleteBrokerMetadata deletes the ledger metadata of a broker's queues. Messages that remain on
// the broker count as discarded.
func (sh *shard) deleteBrokerMetadata(id string) {
	var keys, queues []string
	for key := range sh.ledger.AllMetadata() {
		if strings.HasPrefix(key, broker.QueueMetadataKey(id, "")) || strings.HasPrefix(key, broker.RetryStateKey(id, "")) {
			keys = append(keys, key)
		}
		if queue, ok := strings.CutPrefix(key, broker.QueueMetadataKey(id, "")); ok {
			queues = append(queues, queue)
		}
	}
	for _, key := range keys {
		if err := sh.ledger.PutMetadata(key, nil, nil); err != nil {
			sh.env.log.Error("failed to delete metadata of retired broker", "broker", id, "error", err)
		}
	}
	for _, name := range queues {
		sh.accounts.brokerRetired(name, id)
	}
}
