package dlq

import (
	"context"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"time"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// snapshot identifies the dead letters that matched a selector at one time. The client keeps it between a dry run and the
// start of the task. It needs no signature, because it can only narrow the task's selector.
type snapshot struct {
	Request string    `json:"request"` // digest of the kind and the selector
	Cursor  string    `json:"cursor"`  // bounds the DLQ shards
	At      time.Time `json:"at"`      // bounds the remote brokers
	Total   int64     `json:"total"`   // without Skipped
	Skipped int64     `json:"skipped"`
}

func (s *snapshot) String() string {
	encoded, _ := json.Marshal(s) //nolint:errchkjson // the time is the present
	return base64.RawURLEncoding.EncodeToString(encoded)
}

// snapshotFor decodes the snapshot of q, or takes one now if q has none.
func (k deadLetterTasks) snapshotFor(ctx context.Context, kind string, q *wire.TaskStartRequest) (s snapshot, _ error) {
	selector, err := json.Marshal(&q.Selector)
	if err != nil {
		return s, err
	}
	digest := fmt.Sprintf("%s %.8x", kind, sha256.Sum256(selector))
	if q.Snapshot != "" {
		encoded, err := base64.RawURLEncoding.DecodeString(q.Snapshot)
		if err != nil || json.Unmarshal(encoded, &s) != nil || s.Request != digest {
			return s, protocol.Errorf(protocol.CodeInvalidArgs, "invalid snapshot, and no task was started: send the kind, selector and snapshot from the reply to one dry run")
		}
		return s, nil
	}
	// The bounds come first, so that the total is never less than what the task can affect.
	s = snapshot{Request: digest, At: meshtime.Now()}
	if s.Cursor, err = k.firstCursor(ctx, q.Selector); err != nil {
		return s, err
	}
	counted, err := k.count(ctx, wire.DLQCausesRequest{Selector: q.Selector, After: s.Cursor, CountSkipped: kind == wire.TaskRedrive})
	s.Total, s.Skipped = counted.Total-counted.Skipped, counted.Skipped
	return s, err
}
