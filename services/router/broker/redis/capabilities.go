package redis

import (
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

// Capabilities lists the features of Redis, which only forwards topic messages to connected
// subscribers. Deduplication works only while the topic's shard keeps its owner.
var Capabilities = driver.Capabilities{TopicsOnly: true, Delay: driver.DelayNone, ExternalProducers: true, Dedup: protocol.DedupWindow}
