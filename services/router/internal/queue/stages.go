package queue

import (
	"encoding/json"
	"strings"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

// stageKeyPrefix, followed by a route, is the ledger key of a stage's declared options.
const stageKeyPrefix = "stage/" + wire.StagePrefix

// Stages holds the options that applications have declared for their routes. The shard persists them, because a new
// owner accepts publishes before it has reached the registry.
type Stages struct {
	table   *Table
	byRoute map[string]protocol.QueueOptions
}

// Replace applies the declarations of all stages, also to the existing queues.
func (s *Stages) Replace(all wire.Declarations) {
	for route := range s.byRoute {
		if _, isKept := all[wire.StagePrefix+route]; !isKept {
			delete(s.byRoute, route)
			s.table.Changes.forget(wire.StagePrefix + route)
			s.persist(route, nil)
			s.table.Routes.applyToRoute(route, nil)
		}
	}
	for key, d := range all {
		route := strings.TrimPrefix(key, wire.StagePrefix)
		if stored, found := s.byRoute[route]; !found || stored != d.Applied {
			s.declare(route, d.Applied)
		}
	}
}

// declare replaces the options of a stage.
func (s *Stages) declare(route string, o protocol.QueueOptions) {
	tb := s.table
	tb.Routes.ServeNewQueues() // so that each queue's policy has the previous options
	_, isChanged := tb.Changes.record(wire.StagePrefix+route, s.byRoute[route], o)
	s.byRoute[route] = o
	if isChanged {
		for q := range tb.byRoute[route] {
			tb.applyChange(q, q.Policy.QueueOptions, ResolvePolicy(tb.WithRouteOptions(q.Name, q.OwnOptions()).QueueOptions, q.Defaults()).QueueOptions)
		}
	}
	s.persist(route, &o)
	tb.Routes.applyToRoute(route, nil)
}

// Declares reports whether the named queue is that of a stage.
func (s *Stages) Declares(name string) bool {
	_, found := s.find(name)
	return found
}

// find returns the declared options of the named queue, and reports whether it is that of a stage. A diagnostic's
// queue is not, because an option such as delay_ms would fail its probe.
func (s *Stages) find(name string) (o protocol.QueueOptions, found bool) {
	if len(s.byRoute) > 0 && strings.HasPrefix(name, scope.QueuePrefix) && !scope.IsDiagnostic(name) {
		o, found = s.byRoute[scope.Template(name)]
	}
	return o, found
}

func (s *Stages) persist(route string, o *protocol.QueueOptions) {
	if err := stores.PutJSON(s.table.Ledger, stageKeyPrefix+route, o, nil); err != nil {
		s.table.Log.Error("failed to persist stage options", "stage", route, "error", err)
	}
}

func (s *Stages) open(tb *Table) {
	s.table, s.byRoute = tb, make(map[string]protocol.QueueOptions)
}

// restore loads the stages, and the changes of stages and named queues.
func (s *Stages) restore() {
	for key, value := range stores.WithPrefix(s.table.Ledger, stageKeyPrefix) {
		var o protocol.QueueOptions
		if err := json.Unmarshal(value, &o); err != nil {
			s.table.Log.Error("failed to read stage options", "stage", key, "error", err)
			continue
		}
		s.byRoute[key] = o
	}
	s.table.Changes.restore()
	s.table.Drains.restore()
}
