// Package rabbitmq stores queues on RabbitMQ 3.10 or later.
//
// Each queue is a quorum queue, or a classic queue if it needs priorities. Its shard consumes it on
// a dedicated channel. A failed message is copied to a holding queue for its delay,
// <queue>.retry.<ms>, which dead-letters it back to the main queue. An exhausted message is copied
// to <queue>.dlq. The original is acknowledged only after the copy is confirmed. Attempts are
// counted in a message header, so the driver ignores the broker's delivery count and disables its
// delivery limit.
package rabbitmq

import (
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

// Name is the adapter name.
const Name = "rabbitmq"

// Adapter registers the driver.
var Adapter = driver.Adapter{Name: Name, Capabilities: Capabilities, New: New}

// maxName is the maximum length of a queue name: AMQP's 255 bytes, less the suffix of a holding
// queue.
const maxName = 255 - len(".retry.") - 19

// Capabilities lists the features of RabbitMQ. Deduplication works only while the queue's shard
// keeps its owner. Messages published with a due time are held by Waybill, not by the broker, until
// they are due.
var Capabilities = driver.Capabilities{
	Durable: true, Retries: true, Delay: driver.DelayExact, DeadLetters: true,
	FIFO: true, Priorities: true, Scheduling: true,
	ExternalProducers: true, Dedup: protocol.DedupWindow, MaxName: maxName,
}
