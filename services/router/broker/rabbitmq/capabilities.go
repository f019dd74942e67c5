package rabbitmq

import (
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

// maxName is the maximum length of a queue name: AMQP's 255 bytes, less the suffix of a holding
// queue.
const maxName = 255 - len(".retry.") - 19

// Capabilities lists the features of RabbitMQ. Deduplication works only while the queue's shard
// keeps its owner. Scheduled messages are held in the mesh until they are due.
var Capabilities = driver.Capabilities{
	Durable: true, Retries: true, Delay: driver.DelayExact, DeadLetters: true, DelayedAdmin: true,
	FIFO: true, Priorities: true, Scheduling: true,
	ExternalProducers: true, Dedup: protocol.DedupWindow, MaxName: maxName,
}
