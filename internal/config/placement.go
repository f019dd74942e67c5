package config

import (
	"cmp"
	"fmt"
	"hash/fnv"
	"regexp"
	"slices"
	"strings"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// ResolveBrokers returns the remote brokers of a configuration, given the previous list. Brokers
// are matched by location and keep their IDs. A broker that was removed from the configuration may
// still hold messages, so it stays in the list as draining. A broker configured as retired is
// omitted.
func ResolveBrokers(c *wire.Config, before []wire.PlacedBroker) []wire.PlacedBroker {
	var now []wire.PlacedBroker
	for _, b := range configuredBrokers(c) {
		location, err := BrokerLocation(b.Adapter)
		if err != nil {
			continue // Check rejects this configuration
		}
		now = append(now, wire.PlacedBroker{Name: b.name, Adapter: b.Adapter, State: b.State, Address: location})
	}
	removed := inheritIDs(now, before)
	for i := range now {
		if p := &now[i]; p.ID == "" {
			id := p.Name
			if isIDTaken(before, id) || isIDTaken(now, id) {
				id = uniqueName(id, p.Address)
			}
			p.ID = id
		}
	}
	current := slices.Clone(now)
	for _, b := range removed {
		if isRetired(c, b.Address) {
			continue
		}
		b.State, b.Replaced = wire.BrokerDraining, true
		if slices.ContainsFunc(current, func(p wire.PlacedBroker) bool { return p.Name == b.Name }) {
			b.Name = uniqueName(b.Name, b.Address)
		}
		now = append(now, b)
	}
	return now
}

// inheritIDs gives each broker in now the ID of the broker in before that has its location, and
// returns the rest of before. A changed list of addresses can overlap several brokers, so the
// closest matches are made first, and each ID is used only once.
func inheritIDs(now, before []wire.PlacedBroker) []wire.PlacedBroker {
	rest := slices.Clone(before)
	for _, matches := range []func(a, b wire.PlacedBroker) bool{
		func(a, b wire.PlacedBroker) bool { return a.Address == b.Address },
		func(a, b wire.PlacedBroker) bool {
			return a.Name == b.Name && locationsOverlap(a.Address, b.Address)
		},
		func(a, b wire.PlacedBroker) bool { return locationsOverlap(a.Address, b.Address) },
	} {
		for i := range now {
			j := slices.IndexFunc(rest, func(old wire.PlacedBroker) bool { return matches(now[i], old) })
			if now[i].ID == "" && j >= 0 {
				now[i].ID = rest[j].ID
				rest = slices.Delete(rest, j, j+1)
			}
		}
	}
	return rest
}

func isIDTaken(all []wire.PlacedBroker, id string) bool {
	return slices.ContainsFunc(all, func(p wire.PlacedBroker) bool { return p.ID == id })
}

func isRetired(c *wire.Config, location string) bool {
	for _, b := range c.Brokers {
		if at, err := BrokerLocation(b.Adapter); err == nil && b.State == wire.BrokerRetired && locationsOverlap(at, location) {
			return true
		}
	}
	return false
}

// DuplicateBrokerError returns the CONFLICT error for two entries that refer to the same broker.
// Each would treat the other's queues as its own.
func DuplicateBrokerError(a, b *wire.PlacedBroker) error {
	return protocol.Errorf(protocol.CodeConflict, "%s (%s) and %s (%s) are the same broker; configure it only once", a.Name, a.Address, b.Name, b.Address)
}

// uniqueName appends a hash of location to name, to distinguish brokers that have the same name.
func uniqueName(name, location string) string {
	h := fnv.New32a()
	h.Write([]byte(location))
	return fmt.Sprintf("%s-%06x", name, h.Sum32()&0xffffff)
}

// PlacementOf returns the placement (the mapping of queues to brokers) for a configuration and the
// brokers that ResolveBrokers returned for it.
func PlacementOf(c *wire.Config, brokers []wire.PlacedBroker) wire.Placement {
	p := wire.Placement{Brokers: brokers, Adapter: AdapterBuiltin, Routes: make([]wire.Route, len(c.Routes))}
	ids := map[string]string{}
	for _, b := range brokers {
		if !b.Replaced {
			ids[b.Name] = b.ID
		}
	}
	if IsRemote(c.Adapter) {
		p.Adapter = ids[c.Adapter.Name]
	}
	for i, route := range c.Routes {
		p.Routes[i] = route
		if id := ids[route.Broker]; id != "" {
			p.Routes[i].Broker = id
		}
	}
	return p
}

// Routing maps queues and topics to brokers.
type Routing struct {
	adapter           string
	routes            []compiledRoute
	idByDiagnosticTag map[string]string // broker IDs
}

type compiledRoute struct {
	pattern *regexp.Regexp
	id      string
}

// NewRouting compiles the routes of a placement.
func NewRouting(p *wire.Placement) (*Routing, error) {
	r := &Routing{adapter: p.Adapter, idByDiagnosticTag: make(map[string]string, len(p.Brokers))}
	for _, b := range p.Brokers {
		r.idByDiagnosticTag[scope.DiagnosticTag(b.ID)] = b.ID
	}
	for _, route := range p.Routes {
		if err := checkPattern(route.Pattern); err != nil {
			return nil, protocol.Errorf(protocol.CodeInvalidArgs, "invalid route pattern %.64q: %v", route.Pattern, err)
		}
		r.routes = append(r.routes, compiledRoute{compilePattern(route.Pattern), route.Broker})
	}
	return r, nil
}

// compilePattern converts a route pattern to a regular expression.
func compilePattern(pattern string) *regexp.Regexp {
	const many, one = `.*`, `[^/.]*`
	parts := strings.Split(pattern, "**")
	for i, part := range parts {
		parts[i] = strings.ReplaceAll(regexp.QuoteMeta(part), `\*`, one)
	}
	return regexp.MustCompile("^" + strings.Join(parts, many) + "$")
}

// BrokerForQueue returns the ID of the broker for a queue, given the queue's full name. It returns
// AdapterBuiltin for a queue that Waybill stores itself. A subscriber's queue uses the broker of
// its topic. A diagnostic queue, which exists to test one broker, ignores the routes because its
// name identifies that broker.
func (r *Routing) BrokerForQueue(queue string) string {
	if scope.IsDiagnostic(queue) {
		execution, _, _ := strings.Cut(strings.TrimPrefix(queue, scope.QueuePrefix), "/")
		topic, _, _ := strings.Cut(execution, "::")
		return r.brokerForDiagnostic(topic)
	}
	if len(r.routes) == 0 {
		return r.adapter
	}
	if topic := scope.SubscribedTopic(queue); topic != "" {
		return r.BrokerForTopic(topic)
	}
	return r.match(queue)
}

// BrokerForTopic returns the ID of the broker for a topic.
func (r *Routing) BrokerForTopic(topic string) string {
	if scope.IsDiagnostic(topic) {
		return r.brokerForDiagnostic(topic)
	}
	return r.match("/topic/" + topic)
}

// brokerForDiagnostic returns the ID of the broker whose tag is embedded in name, which was
// generated for a diagnostic test. It returns AdapterBuiltin if no broker has that tag.
func (r *Routing) brokerForDiagnostic(name string) string {
	return cmp.Or(r.idByDiagnosticTag[scope.ParseDiagnosticTag(name)], AdapterBuiltin)
}

func (r *Routing) match(name string) string {
	for _, route := range r.routes {
		if route.pattern.MatchString(name) {
			return route.id
		}
	}
	return r.adapter
}
