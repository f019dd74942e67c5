// Package redis implements topics on Redis Pub/Sub. Messages are not stored, so there are no
// queues, retries or dead letters.
//
// Each topic is a Redis channel. The topic's shard subscribes to the channel while the topic has
// any subscriber.
package redis

import (
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

// Name is the adapter name.
const Name = "redis"

// Adapter registers the driver.
var Adapter = driver.Adapter{Name: Name, Capabilities: Capabilities, New: New}

// Capabilities lists the features of Redis, which only forwards topic messages to connected
// subscribers. Deduplication works only while the topic's shard keeps its owner.
var Capabilities = driver.Capabilities{TopicsOnly: true, Delay: driver.DelayNone, ExternalProducers: true, Dedup: protocol.DedupWindow}
