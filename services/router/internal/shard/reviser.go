package shard

import "github.com/waybill-mq/waybill/services/router/internal/staging"

func (sh *shard) wireReviser() {
	sh.reviser = staging.Reviser{
		Clock: &sh.clock, Loader: sh.ledger, Reader: &sh.reader, Stores: &sh.stores, Queues: &sh.queues, Backlog: &sh.backlog,
		Mover: &sh.mover, Blocks: &sh.blocks, Once: &sh.onceKeys, Discard: sh.discardReplaced,
	}
}
