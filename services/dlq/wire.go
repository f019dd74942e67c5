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
	sortKeysRPC = rpc[sortKeysRequest, sortKeysReply]{Verb: "sort-keys", Handle: handleSortKeys}
	readRPC     = rpc[readRequest, readReply]{Verb: "read", Handle: handleRead}
	showRPC     = rpc[showRequest, showReply]{Verb: "show", Handle: handleShow}
	existsRPC   = rpc[protocol.DLQExistsRequest, protocol.DLQExistsReply]{Verb: protocol.VerbExists, Handle: handleExists}
	opRPC       = rpc[shardhost.AdminBatch, shardhost.AdminBatchResult]{Verb: "op", Handle: handleOp}

	searchRPC = rpc[protocol.DLQSearchRequest, triage.Page]{Verb: "search", Handle: handleSearch}
	causesRPC = rpc[protocol.DLQCausesRequest, protocol.DLQCausesReply]{Verb: "causes", Handle: handleCauses}
	applyRPC  = rpc[protocol.DLQApplyRequest, protocol.DLQApplyReply]{Verb: "apply", Handle: handleApply}
)

// sortKeysRequest selects the dead letters of a queue, topic or execution, or all of them, that
// failed at or after From. Results are ordered by last failure and id.
type sortKeysRequest struct {
	Queue     string `json:"queue,omitempty"`
	Topic     string `json:"topic,omitempty"`
	Execution string `json:"execution,omitempty"`
	From      int64  `json:"from"`  // Unix nanoseconds
	Limit     int    `json:"limit"` // 0 returns only the counts and bounds
}

// sortKeysReply holds one shard's counts and time bounds for the selected dead letters, and the
// first sort keys at or after the requested time.
type sortKeysReply struct {
	Total  int       `json:"total"`
	Before int       `json:"before"` // number that failed before From
	First  int64     `json:"first"`  // earliest failure time; 0 if Total is 0
	Last   int64     `json:"last"`
	Keys   []sortKey `json:"sort_keys,omitempty"`
	// Newest is the key of the shard's latest arrival in any queue. It is 0 if Total is 0.
	Newest ledger.Key `json:"newest,omitempty"`
}

// sortKey holds a dead letter's sort order and its key in the ledger.
type sortKey struct {
	Key      ledger.Key         `json:"key"`
	FailedAt int64              `json:"failed_at"` // Unix nanoseconds
	ID       protocol.MessageID `json:"id"`
}

// readRequest requests dead letters by key. Headers are omitted, and payloads are optional.
type readRequest struct {
	Keys     []ledger.Key `json:"keys"`
	Payloads bool         `json:"payloads,omitempty"`
}

// readReply holds the dead letters in the order of the keys, with nil for each removed one. It may
// be truncated to limit its size.
type readReply struct {
	Letters []*protocol.DeadLetter `json:"dead_letters"`
}

// showRequest requests a message's dead letter with its headers and payload.
type showRequest struct {
	ID protocol.MessageID `json:"id"`
}

// showReply holds the message's most recently failed dead letter, or nil if it has none.
type showReply struct {
	Letter *protocol.DeadLetter `json:"dead_letter,omitempty"`
}

// Operations on dead letters.
const (
	redrive = "redrive"
	discard = "discard"
)
