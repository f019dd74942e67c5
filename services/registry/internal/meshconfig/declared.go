package meshconfig

import (
	"cmp"
	"context"
	"encoding/json"
	"maps"
	"slices"
	"strings"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/security/access"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// Declarations returns what applications have declared. The caller must not modify it.
func (c *State) Declarations() wire.Declarations { return c.doc.Declarations }

// DeclaredRoutes returns a depth of zero for each declared stage and named queue, in the form of wire.Stats.Depths.
func (c *State) DeclaredRoutes() map[string]wire.RouteDepth {
	routes := map[string]wire.RouteDepth{}
	for key := range c.doc.Declarations {
		_, route, isStage := strings.Cut(key, "/")
		if !isStage {
			route = scope.JobsQueue(key)
		}
		routes[route] = wire.RouteDepth{}
	}
	return routes
}

// Revision returns the revision of the stored record.
func (c *State) Revision() uint64 { return c.doc.revision }

// Queues returns the named queues, defined or declared, with their effective options. The caller must not modify it.
func (c *State) Queues() map[string]wire.QueueDefinition { return c.queues }

// Defines reports whether the configuration sets an option, given by its JSON name, of a named queue.
func (c *State) Defines(queue, option string) bool {
	return c.definedFields(queue)[cmp.Or(wire.ConfigNames[option], option)] != nil
}

func (c *State) definedFields(queue string) map[string]any {
	queues, _ := c.doc.set["queue_configs"].(map[string]any)
	fields, _ := queues[queue].(map[string]any)
	return fields
}

func (c *State) isDeclared(queue string) bool {
	_, found := c.doc.Declarations[queue]
	return found
}

// Resolve returns the effective options that a named queue has under the given declaration.
func (c *State) Resolve(queue string, declared protocol.QueueOptions) protocol.QueueOptions {
	defined, null := c.Config().QueueConfigs[queue].QueueOptions, json.RawMessage("null")
	if defined != (protocol.QueueOptions{}) { // most declared queues have no definition
		for name := range defined.All() {
			if !c.Defines(queue, name) { // a default must not override the declaration
				_ = defined.Set(name, null) // the name is valid
			}
		}
		for name := range declared.All() {
			if c.Defines(queue, name) { // even as 0, which Merge treats as unset
				_ = declared.Set(name, null)
			}
		}
	}
	defaults := wire.DefaultQueueDefinition()
	defaults.QueueConcurrency = 0 // only the workers limit a declared queue
	o := wire.OverrideDeclared(defaults.Merge(declared), defined)
	if o.Type == protocol.TypeConcurrent {
		o.Type = protocol.TypeStandard
	}
	return o
}

// resolveQueues sets c.queues, c.stages and c.fenced.
func (c *State) resolveQueues() {
	c.queues, c.stages = map[string]wire.QueueDefinition{}, wire.Declarations{}
	maps.Copy(c.queues, c.Config().QueueConfigs)
	for key, d := range c.doc.Declarations {
		if d.Fenced {
			c.fenced = append(c.fenced, key)
		}
		if wire.IsStage(key) {
			c.stages[key] = d
			continue
		}
		queue := c.queues[key]
		queue.QueueOptions = c.Resolve(key, d.Applied)
		c.queues[key] = queue
	}
	slices.Sort(c.fenced)
}

// checkDeclaredBrokers returns UNSUPPORTED if a declared named queue is on a broker that supports only topics.
func (c *State) checkDeclaredBrokers() error {
	for key := range c.doc.Declarations {
		if !wire.IsStage(key) && c.HasRemoteBrokers() && config.IsTopicsOnly(c.BrokerKind(scope.JobsQueue(key))) {
			return protocol.Errorf(protocol.CodeUnsupported, "the broker of named queue %s would support only topics: route /jobs/%[1]s to another broker or remove the queue", key)
		}
	}
	return nil
}

// Declare replaces all declarations, without waiting for the routers. It returns kvdoc.ErrConflict unless before is the
// newest revision. Added queues and stages count toward the limit of creator, which may be nil.
func (m *Manager) Declare(ctx context.Context, before *State, all wire.Declarations, creator *wire.User) error {
	doc := *before.doc // a declaration is not an edit, so a seed file still applies, and History omits the revision
	doc.Declarations, doc.LastEdit = all, new(doc.editRevision())
	edit := editResult{before: before, after: newState(&doc)}
	if err := edit.recordCreators(creator); err != nil {
		return err
	}
	if before.doc.LastEdit == nil {
		if err := m.archiveEdits(ctx); err != nil {
			return err
		}
	}
	if err := m.putConfig(ctx, &doc); err != nil {
		return err
	}
	m.cache(edit.after)
	m.broadcastConfig(edit.after)
	return nil
}

// CheckRoom returns LIMIT_EXCEEDED if the queues of w would grow the declarations beyond a quarter of the NATS
// max_payload, or those that a user with a limit has created beyond a quarter of what the other users leave.
func (m *Manager) CheckRoom(now *State, w *wire.Declarer, user *wire.User) error {
	var total, owned, growth int64
	for key, d := range now.Declarations() {
		size := declaredSize(key, d.Declared)
		total += size
		if now.doc.Creators[key] == user.Name {
			owned += size
		}
		if _, isReplaced := w.Queues[key]; isReplaced {
			growth -= size
		}
	}
	for key, o := range w.Queues {
		growth += declaredSize(key, o)
	}
	limit := m.nc.MaxPayload() / 4
	room := limit - total
	if access.LimitOf(user, wire.LimitQueues) > 0 {
		room = (room+owned)/4 - owned
	}
	if room = max(room, 0); growth > room {
		return protocol.Errorf(protocol.CodeLimitExceeded, "the declarations of application %s need %d more bytes, but %d are left: remove unused queues and stages (waybill queue rm) or raise the NATS max_payload", w.Application, growth, room)
	}
	return nil
}

// declaredSize estimates the stored bytes of a declaration. The record holds the key and the options twice.
func declaredSize(key string, o protocol.QueueOptions) int64 {
	const namesAndTime = 300 // with all of its Versions, it has 200 bytes more, for which the limit of a quarter leaves room
	return namesAndTime + 2*(int64(len(key))+encodedSize(o))
}

func encodedSize(v any) int64 {
	encoded, err := json.Marshal(v)
	if err != nil {
		return 0
	}
	return int64(len(encoded))
}

// checkStageEmpty checks the queues of */ROUTE, or the one of EXECUTION/ROUTE.
func (m *Manager) checkStageEmpty(ctx context.Context, key, remedy string) error {
	execution, route, _ := strings.Cut(key, "/")
	queues, err := admin.RouteQueues(ctx, m.nc, route)
	for _, q := range queues {
		switch n := q.Ready + q.InFlight + q.Delayed + q.InHandover; {
		case execution != scope.AllExecutions && execution != scope.ExecutionOf(q.Queue):
		case n > 0:
			return protocol.Errorf(protocol.CodeConflict, "queue %s still holds messages (%d): %s", q.Queue, n, remedy)
		case q.PartialReason != "":
			return protocol.Errorf(protocol.CodeUnavailable, "cannot count the messages of %s: %s", q.Queue, q.PartialReason)
		}
	}
	return err
}
