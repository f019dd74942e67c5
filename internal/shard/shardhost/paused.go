package shardhost

import (
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// A paused message is a delayed message that stays in its router shard instead of moving to the
// retry service, such as a FIFO message in backoff. The retry service lists and changes paused
// messages by sending requests to wire.SubjectRouterShard + <shard> + "." + one of these verbs.
const (
	VerbPausedList = "paused-list" // PausedListRequest → PausedPage
	VerbPausedOp   = "paused-op"   // AdminBatch → AdminBatchResult; one batch covers all selected messages
)

// PausedListRequest lists a shard's paused messages by due time and id, starting after
// AfterDue (nanoseconds since the epoch) and AfterID. Empty names select all queues.
type PausedListRequest struct {
	Queue     string             `json:"queue,omitempty"`
	Topic     string             `json:"topic,omitempty"`
	Execution string             `json:"execution,omitempty"`
	Function  string             `json:"function,omitempty"`
	AfterDue  int64              `json:"after_due"`
	AfterID   protocol.MessageID `json:"after_id"`
	Limit     int                `json:"limit"`
}

// PausedPage is the reply to PausedListRequest.
type PausedPage struct {
	Messages []wire.DelayedMessage `json:"messages"`
	Total    int64                 `json:"total"` // number of matching messages across all pages
	More     bool                  `json:"more,omitempty"`
}
