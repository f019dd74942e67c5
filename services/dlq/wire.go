package dlq

import (
	"github.com/waybill-mq/waybill/internal/ops/triage"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

type rpc[Q, R any] = shardhost.Request[*dlqShard, Q, R]

// Requests served by the owner of a DLQ shard.
var (
	boundsRPC = rpc[wire.DLQSelector, string]{Verb: "bounds", Handle: handleBounds}
	existsRPC = rpc[wire.DLQExistsRequest, wire.DLQExistsReply]{Verb: wire.VerbExists, Handle: handleExists}

	searchRPC = rpc[wire.DLQSearchRequest, triage.Page]{Verb: "search", Handle: handleSearch}
	causesRPC = rpc[wire.DLQCausesRequest, wire.DLQCausesReply]{Verb: "causes", Handle: handleCauses}
	applyRPC  = rpc[wire.DLQApplyRequest, wire.DLQApplyReply]{Verb: "apply", Handle: handleApply}
)

// sortKey holds a dead letter's sort order and its key in the ledger.
type sortKey struct {
	Key      ledger.Key         `json:"key"`
	FailedAt int64              `json:"failed_at"` // Unix nanoseconds
	ID       protocol.MessageID `json:"id"`
}
