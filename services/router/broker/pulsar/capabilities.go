package pulsar

import (
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

// Capabilities lists the features of Pulsar. Every retry uses the configured delay. Deduplication
// works only while the queue's shard keeps its owner. Scheduled messages are held in the mesh until
// they are due.
var Capabilities = driver.Capabilities{
	Durable: true, Retries: true, Delay: driver.DelayFixed, DeadLetters: true,
	FIFO: true, Scheduling: true,
	ExternalProducers: true, Dedup: protocol.DedupWindow,
}
