// Package artemis stores queues on Apache Artemis, using STOMP 1.1.
//
// Each queue is a durable anycast queue that its shard consumes. A topic is a multicast address
// with one divert per durable subscriber or consumer group, each leading to its own queue. A failed
// message is sent again as a scheduled message, and an exhausted one is sent to <queue>.dlq. The
// original is acknowledged once the broker confirms the copy.
//
// The driver never sends NACK, which destroys the message, and never acknowledges on an ended
// subscription, which closes the connection. Attempts are counted in a message header, so the
// broker's delivery count is ignored.
package artemis

import (
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

// Name is the adapter name.
const Name = "artemis"

// Adapter registers the driver.
var Adapter = driver.Adapter{Name: Name, Capabilities: Capabilities, New: New}

// Capabilities lists the features of Artemis. Deduplication works only while the queue's shard
// keeps its owner. Messages published with a due time are held by Waybill, not by the broker, until
// they are due.
var Capabilities = driver.Capabilities{
	Durable: true, Retries: true, Delay: driver.DelayExact, DeadLetters: true,
	FIFO: true, Priorities: true, MaxPriority: highestPriority, Scheduling: true,
	ExternalProducers: true, Dedup: protocol.DedupWindow,
}

// The broker's default and maximum priority. Artemis confirms and then loses a message with a
// priority above the maximum.
const (
	ordinaryPriority = 4
	highestPriority  = 9
)
