package tombstone

import (
	"encoding/json"
	"strconv"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// fencePrefix precedes the execution ID and the time of its closing in a fence's metadata key.
const fencePrefix = "reopened/"

// fence protects a reopened execution from the requests of the closing that the reopening ended.
// Requests from different registries can arrive in any order, and a late purge would drop the
// execution's new messages.
//
// A fence matches one closing time exactly, so clocks need not agree. It does not compare the revisions
// of the registry's record, because a restored mesh can reuse them.
type fence struct {
	Until int64 `json:"until"` // expiry in Unix nanoseconds
	// FailedReopens is the highest CloseRequest.FailedReopens that the fence refuses.
	FailedReopens int `json:"failed_reopens,omitempty"`
}

func fenceKey(q wire.CloseRequest) string {
	return fencePrefix + q.Execution + "/" + strconv.FormatInt(q.ClosedAt, 10)
}

func (c *Set) loadFences() {
	c.fences = map[string]fence{}
	for key, value := range c.ledger.AllMetadata() {
		var f fence
		if strings.HasPrefix(key, fencePrefix) && json.Unmarshal(value, &f) == nil {
			c.fences[key] = f
			c.scheduleExpiry(f.Until)
		}
	}
}

// checkFence returns CONFLICT if a close or purge request predates a reopening.
func (c *Set) checkFence(q wire.CloseRequest) error {
	if f, ok := c.fences[fenceKey(q)]; ok && q.FailedReopens <= f.FailedReopens {
		return protocol.Errorf(protocol.CodeConflict, "execution %s was reopened concurrently: close it again", q.Execution)
	}
	return nil
}

// putFence stores the fence of a reopen request, if it has one. A repeated request is stored again, so
// that its reply also waits for a commit.
func (c *Set) putFence(t *tombstone, q wire.CloseRequest) error {
	if q.ClosedAt == 0 || q.Until == 0 {
		return nil
	}
	key := fenceKey(q)
	f := fence{Until: max(q.Until, c.fences[key].Until), FailedReopens: max(q.FailedReopens, c.fences[key].FailedReopens)}
	value, err := json.Marshal(f)
	if err != nil {
		return err
	}
	if err := c.stage(t, key, value); err != nil {
		return err
	}
	c.fences[key] = f
	c.scheduleExpiry(f.Until)
	return nil
}

func (c *Set) expireFences(now time.Time) {
	for key, f := range c.fences {
		if f.Until <= now.UnixNano() && c.ledger.PutMetadata(key, nil, nil) == nil {
			delete(c.fences, key)
			continue
		}
		c.scheduleExpiry(f.Until)
	}
}
