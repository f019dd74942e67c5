package meshconfig

import (
	"cmp"
	"context"
	"encoding/json"
	"maps"
	"strings"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/security/access"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// Declarations returns what applications have declared. The caller must not modify it.
func (c *State) Declarations() wire.Declarations { return c.doc.Declarations }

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
	o := wire.OverrideDeclared(wire.DefaultQueueDefinition().Merge(declared), defined)
	if o.Type == protocol.TypeConcurrent {
		o.Type = protocol.TypeStandard
	}
	return o
}

// resolveQueues sets c.queues and c.stages.
func (c *State) resolveQueues() {
	c.queues, c.stages = map[string]wire.QueueDefinition{}, wire.Declarations{}
	maps.Copy(c.queues, c.Config().QueueConfigs)
	for key, d := range c.doc.Declarations {
		if wire.IsStage(key) {
			c.stages[key] = d
			continue
		}
		queue := c.queues[key]
		queue.QueueOptions = c.Resolve(key, d.Applied)
		c.queues[key] = queue
	}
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
	doc.Declarations = all
	edit := editResult{before: before, after: newState(&doc)}
	if err := cmp.Or(doc.Require(m.o.Gate, format.Applications), edit.recordCreators(creator)); err != nil {
		return err
	}
	if err := m.putConfig(ctx, &doc); err != nil {
		return err
	}
	m.cache(edit.after)
	m.broadcastConfig(edit.after)
	return nil
}

func (m *Manager) checkStageEmpty(ctx context.Context, key, remedy string) error {
	pattern, route, _ := strings.Cut(key, "/")
	queues, err := admin.RouteQueues(ctx, m.nc, route)
	for _, q := range queues {
		switch n := q.Ready + q.InFlight + q.Delayed + q.InHandover; {
		case !access.Permits(wire.Restrictions{Executions: []string{pattern}}, access.Execution, scope.ExecutionOf(q.Queue)):
		case n > 0:
			return protocol.Errorf(protocol.CodeConflict, "queue %s still holds messages (%d): %s", q.Queue, n, remedy)
		case q.PartialReason != "":
			return protocol.Errorf(protocol.CodeUnavailable, "cannot count the messages of %s: %s", q.Queue, q.PartialReason)
		}
	}
	return err
}
