package queue

import (
	"encoding/json"
	"maps"
	"strings"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

// stageKeyPrefix, followed by a key of wire.Declarations, is the ledger key of a stage's declared options.
const stageKeyPrefix = "stage/"

// Stages holds the options that applications have declared for their routes. The shard persists them, because a new
// owner accepts publishes before it has reached the registry.
type Stages struct {
	table   *Table
	byRoute map[string]map[string]protocol.QueueOptions // by route and pattern of executions, without empty maps
}

// Replace applies the declarations of all stages, also to the existing queues.
func (s *Stages) Replace(all wire.Declarations) {
	changed := make(map[string]bool)
	for route, byPattern := range s.byRoute {
		for pattern := range byPattern {
			if _, isKept := all[pattern+"/"+route]; !isKept {
				changed[route] = true
				delete(byPattern, pattern)
				s.persist(pattern+"/"+route, nil)
			}
		}
	}
	maps.DeleteFunc(s.byRoute, func(_ string, byPattern map[string]protocol.QueueOptions) bool { return len(byPattern) == 0 })
	for key, d := range all {
		pattern, route, _ := strings.Cut(key, "/")
		if stored, found := s.byRoute[route][pattern]; !found || stored != d.Applied {
			changed[route] = true
			s.set(key, d.Applied)
			s.persist(key, &d.Applied)
		}
	}
	for route := range changed {
		s.table.Routes.applyToRoute(route, nil)
	}
}

// Declares reports whether the named queue is that of a stage.
func (s *Stages) Declares(name string) bool {
	if len(s.byRoute) == 0 {
		return false
	}
	pattern, _ := s.find(name)
	return pattern != ""
}

// find returns the pattern of executions and the options of the most specific declaration for the named queue. It is like
// wire.Declarations.Find, but does not allocate. The pattern is empty if there is no declaration.
func (s *Stages) find(name string) (executions string, o protocol.QueueOptions) {
	key, isRoute := strings.CutPrefix(name, scope.QueuePrefix)
	if !isRoute {
		return "", o
	}
	execution, route, _ := strings.Cut(key, "/")
	longest := -1
	for pattern, declared := range s.byRoute[route] {
		if pattern == execution {
			return pattern, declared
		}
		if prefix, isPrefix := strings.CutSuffix(pattern, "*"); isPrefix && len(prefix) > longest && strings.HasPrefix(execution, prefix) {
			executions, o, longest = pattern, declared, len(prefix)
		}
	}
	return executions, o
}

func (s *Stages) set(key string, o protocol.QueueOptions) {
	pattern, route, _ := strings.Cut(key, "/")
	if s.byRoute[route] == nil {
		s.byRoute[route] = make(map[string]protocol.QueueOptions)
	}
	s.byRoute[route][pattern] = o
}

func (s *Stages) persist(key string, o *protocol.QueueOptions) {
	if err := stores.PutJSON(s.table.Ledger, stageKeyPrefix+key, o, nil); err != nil {
		s.table.Log.Error("failed to persist stage options", "stage", key, "error", err)
	}
}

func (s *Stages) open(tb *Table) {
	s.table, s.byRoute = tb, make(map[string]map[string]protocol.QueueOptions)
}

func (s *Stages) restore() {
	for key, value := range stores.WithPrefix(s.table.Ledger, stageKeyPrefix) {
		var o protocol.QueueOptions
		if err := json.Unmarshal(value, &o); err != nil {
			s.table.Log.Error("failed to read stage options", "stage", key, "error", err)
			continue
		}
		s.set(key, o)
	}
}
