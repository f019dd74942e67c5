package queue

import (
	"encoding/json"
	"maps"
	"slices"
	"strings"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

// fencesKey is the ledger key of storedFences.
const fencesKey = "fences"

// ErrFenced refuses a publish to a queue that has a fence.
var ErrFenced = protocol.Errorf(protocol.CodeUnavailable, "the queue's ordering is being changed; the message was not stored: publish again")

// Fences keeps queues empty while a registry changes their ordering. See wire.Declaration.Fenced.
type Fences struct {
	table  *Table
	stored storedFences
	// isBehind is true while this router's named queues are older than a fence that a previous owner began or ended.
	isBehind bool
}

type storedFences struct {
	Keys     []string `json:"keys,omitempty"` // as in wire.Declarations
	Revision uint64   `json:"revision"`       // of the configuration that last changed Keys
}

// Replace applies and persists the fences of the current configuration.
func (fs *Fences) Replace(keys []string, revision uint64) {
	fs.isBehind = false
	if slices.Equal(keys, fs.stored.Keys) {
		return
	}
	fs.stored = storedFences{Keys: keys, Revision: revision}
	if err := stores.PutJSON(fs.table.Ledger, fencesKey, &fs.stored, nil); err != nil {
		fs.table.Log.Error("failed to persist fences", "error", err)
	}
}

// Restore loads the persisted fences. loaded is the configuration revision of the router's named queues.
func (fs *Fences) Restore(loaded uint64) {
	for _, value := range stores.WithPrefix(fs.table.Ledger, fencesKey) {
		if err := json.Unmarshal(value, &fs.stored); err != nil {
			fs.table.Log.Error("failed to read fences", "error", err)
		}
	}
	fs.isBehind = loaded < fs.stored.Revision
}

// CheckIdle returns UNAVAILABLE while a fenced queue is storing an earlier publish, which a count could miss.
func (fs *Fences) CheckIdle() error {
	isStoring := func(q *Queue) bool { return q != nil && q.staged > 0 && fs.Blocks(q.Name) }
	for _, key := range fs.stored.Keys {
		queues := []*Queue{fs.table.Lookup(scope.JobsQueue(key))}
		if route, isStage := strings.CutPrefix(key, wire.StagePrefix); isStage {
			queues = slices.Collect(maps.Keys(fs.table.byRoute[route]))
		}
		if slices.ContainsFunc(queues, isStoring) {
			return protocol.Errorf(protocol.CodeUnavailable, "a queue whose ordering is being changed is still storing a message")
		}
	}
	return nil
}

// Blocks reports whether the named queue must not accept messages now.
func (fs *Fences) Blocks(name string) bool {
	if fs.isBehind && strings.HasPrefix(name, scope.JobsPrefix) {
		return true
	}
	return slices.ContainsFunc(fs.stored.Keys, func(key string) bool { return covers(key, name) })
}

// covers reports whether a key of wire.Declarations includes the named queue.
func covers(key, name string) bool {
	if route, isStage := strings.CutPrefix(key, wire.StagePrefix); isStage {
		return RouteOf(name) == route
	}
	return name == scope.JobsQueue(key)
}
