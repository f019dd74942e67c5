package artemis

import (
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

// Capabilities lists the features of Artemis. Deduplication works only while the queue's shard
// keeps its owner. Scheduled messages are held in the mesh until they are due.
var Capabilities = driver.Capabilities{
	Durable: true, Retries: true, Delay: driver.DelayExact, DeadLetters: true, DelayedAdmin: true,
	FIFO: true, Priorities: true, MaxPriority: highestPriority, Scheduling: true,
	ExternalProducers: true, Dedup: protocol.DedupWindow,
}

// The broker's default and maximum priority. Artemis confirms and then loses a message with a
// priority above the maximum.
const (
	ordinaryPriority = 4
	highestPriority  = 9
)
