package queue

import (
	"maps"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/internal/security/access"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// fenceTimeout ends the fence of a registry that has stopped.
const fenceTimeout = 5 * time.Second

// ErrFenced refuses a publish to a queue that has a fence.
var ErrFenced = protocol.Errorf(protocol.CodeUnavailable, "the queue's ordering is being changed; the message was not stored: publish again")

// Fences keeps queues empty while a registry changes their ordering. See wire.FenceRequest.
type Fences struct {
	table    *Table
	byID     map[string]fence
	revision uint64 // of the configuration that the shard applies
}

type fence struct {
	wire.FenceRequest
	until int64 // a clock.Clock value
}

// Update adds or releases a fence. It returns CONFLICT instead of adding one while a publish is being stored, which a
// count of the messages could miss.
func (fs *Fences) Update(r wire.FenceRequest) error {
	if r.Release || r.Revision < fs.revision { // the registry cannot store a change to an outdated revision
		delete(fs.byID, r.ID)
		return nil
	}
	f := fence{r, fs.table.Clock.Now + int64(fenceTimeout)}
	for name, q := range fs.table.byName {
		if q.staged > 0 && f.covers(name) {
			return protocol.Errorf(protocol.CodeConflict, "queue %s is storing a message", name)
		}
	}
	fs.byID[r.ID] = f
	return nil
}

// Advance records the revision that the shard applies, and releases the fences of earlier ones.
func (fs *Fences) Advance(revision uint64) {
	fs.revision = revision
	maps.DeleteFunc(fs.byID, func(_ string, f fence) bool { return f.Revision < revision })
}

// Blocks reports whether the named queue must not accept messages now.
func (fs *Fences) Blocks(name string) bool {
	if len(fs.byID) == 0 {
		return false
	}
	for id, f := range fs.byID {
		if fs.table.Clock.Now >= f.until {
			delete(fs.byID, id)
		} else if f.covers(name) {
			return true
		}
	}
	return false
}

func (f fence) covers(name string) bool {
	pattern, route, isStage := strings.Cut(f.Key, "/")
	if !isStage {
		return wire.DeclarationKey(name) == f.Key
	}
	execution, own := splitRouteQueue(name)
	return own == route && access.Permits(wire.Restrictions{Executions: []string{pattern}}, access.Execution, execution)
}
