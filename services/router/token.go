package router

import (
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/token"
)

// tokenOf returns the token of e's current delivery, or of its next one if it is not in flight.
func (sh *shard) tokenOf(e *broker.Entry) token.Token {
	return token.Token{Key: e.Key, Generation: e.Generation, Attempt: e.Attempt, Redelivery: sh.redeliveryOf(e)}
}

// redeliveryOf returns e's redelivery count. Cancellations are counted only in memory, so after a
// restart a worker may receive a token that it has already canceled. It then cancels the delivery
// again.
func (sh *shard) redeliveryOf(e *broker.Entry) uint16 {
	turn := uint16(e.WorkerLost + e.Incomplete) // both are limited to protocol.MaxRedeliveries
	if len(sh.requeueCounts) > 0 {
		turn += sh.requeueCounts[e.Key]
	}
	return turn
}
