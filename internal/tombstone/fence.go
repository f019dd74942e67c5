package tombstone

import (
	"encoding/json"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// fencePrefix precedes the execution ID in a fence's metadata key.
const fencePrefix = "reopened/"

// fence protects a reopened execution from close and purge requests that were sent before the
// reopening. Requests from different registries can arrive in any order, and a late purge would drop
// the execution's new messages.
type fence struct {
	Revision uint64 `json:"revision"` // the highest refused revision of the registry's record
	Until    int64  `json:"until"`    // expiry in Unix nanoseconds
}

func (c *Set) loadFences() {
	c.fences = map[string]fence{}
	for key, value := range c.ledger.AllMetadata() {
		var f fence
		if execution, ok := strings.CutPrefix(key, fencePrefix); ok && json.Unmarshal(value, &f) == nil {
			c.fences[execution] = f
			c.scheduleExpiry(f.Until)
		}
	}
}

// checkFence returns CONFLICT if a close or purge request predates a reopening. It accepts a request
// without a revision, which an earlier version of the registry sends.
func (c *Set) checkFence(q protocol.CloseRequest) error {
	if q.Revision != 0 && q.Revision <= c.fences[q.Execution].Revision {
		return protocol.Errorf(protocol.CodeConflict, "execution %s was reopened concurrently: close it again", q.Execution)
	}
	return nil
}

// putFence stores the fence of a reopen request, if it has one, unless a later fence exists. A repeated
// request is stored again, so that its reply also waits for a commit.
func (c *Set) putFence(t *tombstone, q protocol.CloseRequest) error {
	if q.Revision == 0 || q.Revision < c.fences[q.Execution].Revision {
		return nil
	}
	f := fence{Revision: q.Revision, Until: q.Until}
	value, err := json.Marshal(f)
	if err != nil {
		return err
	}
	if err := c.stage(t, fencePrefix, value); err != nil {
		return err
	}
	c.fences[q.Execution] = f
	c.scheduleExpiry(f.Until)
	return nil
}

func (c *Set) expireFences(now time.Time) {
	for execution, f := range c.fences {
		if f.Until <= now.UnixNano() && c.stage(&tombstone{execution: execution}, fencePrefix, nil) == nil {
			delete(c.fences, execution)
			continue
		}
		c.scheduleExpiry(f.Until)
	}
}
