// Package pulsar stores queues on Apache Pulsar.
//
// Each queue is a Pulsar topic with one Shared subscription, or Key_Shared for a FIFO queue, which
// its shard consumes. A Waybill topic is a Pulsar topic with one subscription per durable
// subscriber or consumer group. Each subscriber also has its own topic for retries and redriven
// messages. A failed message is sent again with delayed delivery, and an exhausted one is sent to
// <topic>-dlq. The original is acknowledged once the broker confirms the copy. The driver never
// sends negative acknowledgments. Attempts are counted in a message property, so the broker's
// redelivery count is ignored.
//
// The driver also needs Pulsar's HTTP admin API, which is the only way to count, list and delete
// topics and subscriptions.
package pulsar

import (
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

// Name is the adapter name.
const Name = "pulsar"

// Adapter registers the driver.
var Adapter = driver.Adapter{Name: Name, Capabilities: Capabilities, New: New}

// Capabilities lists the features of Pulsar. Every retry uses the configured delay. Deduplication
// works only while the queue's shard keeps its owner. Messages published with a due time are held
// by Waybill, not by the broker, until they are due.
var Capabilities = driver.Capabilities{
	Durable: true, Retries: true, Delay: driver.DelayFixed, DeadLetters: true,
	FIFO: true, Scheduling: true,
	ExternalProducers: true, Dedup: protocol.DedupWindow,
}
