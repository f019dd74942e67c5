package dlq

import (
	"github.com/waybill-mq/waybill/internal/ledger"
	"github.com/waybill-mq/waybill/internal/shardhost"
	"github.com/waybill-mq/waybill/internal/triage"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

type rpc[Q, R any] = shardhost.Request[*dlqShard, Q, R]

// Requests served by the owner of a DLQ shard.
var (
	boundsRPC = rpc[protocol.DLQSelector, string]{Verb: "bounds", Handle: handleBounds}
	existsRPC = rpc[protocol.DLQExistsRequest, protocol.DLQExistsReply]{Verb: protocol.VerbExists, Handle: handleExists}

	searchRPC = rpc[protocol.DLQSearchRequest, triage.Page]{Verb: "search", Handle: handleSearch}
	causesRPC = rpc[protocol.DLQCausesRequest, protocol.DLQCausesReply]{Verb: "causes", Handle: handleCauses}
	applyRPC  = rpc[protocol.DLQApplyRequest, protocol.DLQApplyReply]{Verb: "apply", Handle: handleApply}
)

// sortKey holds a dead letter's sort order and its key in the ledger.
type sortKey struct {
	Key      ledger.Key         `json:"key"`
	FailedAt int64              `json:"failed_at"` // Unix nanoseconds
	ID       protocol.MessageID `json:"id"`
}

// Operations on dead letters.
const (
	redrive = "redrive"
	discard = "discard"
)
