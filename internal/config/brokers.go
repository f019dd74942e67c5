package config

import (
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

func brokerKeys() []Key {
	return []Key{{
		Name: "state", Default: string(wire.BrokerActive), Allowed: []string{string(wire.BrokerActive), string(wire.BrokerDraining), string(wire.BrokerRetired)},
		Doc: "Broker state. An active broker accepts messages. A draining broker only delivers its backlog. A retired broker is unused and must be empty.",
	}}
}

func routeKeys() []Key {
	return []Key{
		{Name: "pattern", Required: true, Check: checkPattern, Doc: "Pattern of the form /queue/EXECUTION/ROUTE, /topic/TOPIC or /jobs/QUEUE. * matches any characters except / and .; ** matches any characters."},
		{Name: "broker", Required: true, Check: NotEmpty, Doc: "Target broker: a name from brokers, the adapter's name, or builtin."},
	}
}

var brokerName = regexp.MustCompile(`^[a-z][a-z0-9-]{0,31}$`)

// checkBrokerName validates a name under the brokers key. Adapter names such as rabbitmq are
// reserved, because routes use them to refer to the default broker (the adapter key).
func checkBrokerName(name string) error {
	if !brokerName.MatchString(name) {
		return errors.New("broker name must be 1 to 32 lowercase letters, digits or hyphens, starting with a letter")
	}
	if _, known := adapterKey().resolveAlias(name); known {
		return fmt.Errorf("%s is reserved as an adapter name; choose another broker name", name)
	}
	return nil
}

var routePattern = regexp.MustCompile(`^/[A-Za-z0-9_:./*-]+$`)

func checkPattern(text string) error {
	if !routePattern.MatchString(text) {
		return errors.New("must be a pattern such as /queue/orders-*/**, /topic/orders.* or /jobs/mail")
	}
	first, _, _ := strings.Cut(text[1:], "/")
	if !strings.Contains(first, "*") && !slices.Contains([]string{"queue", "topic", "jobs"}, first) {
		return errors.New("must start with /queue/, /topic/ or /jobs/")
	}
	return nil
}

// checkBrokers validates the constraints between adapter, brokers and routes.
func (r *Result) checkBrokers() {
	at := map[string]string{} // key paths by broker location
	for _, b := range configuredBrokers(&r.Config) {
		if r.hasProblemUnder(b.key) {
			continue
		}
		location, err := BrokerLocation(b.Adapter)
		if err != nil {
			r.Problems = append(r.Problems, Problem{Key: b.key, Text: errorMessage(err)})
			continue
		}
		for _, other := range slices.Sorted(maps.Keys(at)) {
			if locationsOverlap(location, other) {
				r.Problems = append(r.Problems, Problem{Key: join(b.key, choiceConfig), Text: "refers to the same broker as " + at[other] + "; configure each broker only once"})
			}
		}
		at[location] = b.key
	}
	for i := range r.Config.Routes {
		if key := join("routes", strconv.Itoa(i)); !r.hasProblemUnder(key) {
			r.checkRoute(key, r.Config.Routes[i])
		}
	}
}

func (r *Result) checkRoute(key string, route wire.Route) {
	b, known := r.Config.Brokers[route.Broker]
	switch {
	case route.Broker == AdapterBuiltin, route.Broker == r.Config.Adapter.Name:
	case !known:
		names := append([]string{AdapterBuiltin}, slices.Sorted(maps.Keys(r.Config.Brokers))...)
		if IsRemote(r.Config.Adapter) {
			names = slices.Insert(names, 1, r.Config.Adapter.Name)
		}
		r.Problems = append(r.Problems, Problem{Key: join(key, "broker"), Text: fmt.Sprintf("unknown broker %.64q: must be %s", route.Broker, oneOf(names))})
	case b.State != wire.BrokerActive:
		r.Problems = append(r.Problems, Problem{Key: join(key, "broker"), Text: fmt.Sprintf("%s is %s and accepts no new messages; choose another broker or make it active", route.Broker, b.State)})
	}
	kind := b.Name
	if !known {
		kind = route.Broker // the route names an adapter
	}
	if IsTopicsOnly(kind) && matchesOnlyQueues(route.Pattern) {
		r.Warnings = append(r.Warnings, Problem{Key: join(key, "broker"), Text: fmt.Sprintf(
			"%s (%s) supports only topics, so publishes to queues that match %s will be rejected; route them to another broker", route.Broker, kind, route.Pattern)})
	}
}

// matchesOnlyQueues reports whether a route pattern cannot match a topic.
func matchesOnlyQueues(pattern string) bool {
	return strings.HasPrefix(pattern, "/queue/") || strings.HasPrefix(pattern, "/jobs/")
}

// checkQueues rejects job queues (queue_configs) that are routed to a broker that supports only
// topics. The default queue exists implicitly, so it is exempt unless it was customized.
func (r *Result) checkQueues() {
	brokers := ResolveBrokers(&r.Config, nil)
	placement := PlacementOf(&r.Config, brokers)
	routing, err := NewRouting(&placement)
	if err != nil {
		return // an invalid route is reported separately
	}
	for _, name := range slices.Sorted(maps.Keys(r.Config.QueueConfigs)) {
		if name == protocol.DefaultQueue && r.Config.QueueConfigs[name] == wire.DefaultQueueDefinition() {
			continue
		}
		id := routing.BrokerForQueue(scope.JobsQueue(name))
		for _, b := range brokers {
			if b.ID == id && IsTopicsOnly(b.Adapter.Name) {
				r.Problems = append(r.Problems, Problem{Key: join("queue_configs", name), Unsupported: true, Text: fmt.Sprintf(
					"unsupported: broker %s (%s) supports only topics, not named queues; route /jobs/%s to another broker or remove the queue", b.Name, b.Adapter.Name, name)})
			}
		}
	}
}

// configuredBroker is a remote broker with its name and key path in the configuration.
type configuredBroker struct {
	wire.Broker

	name, key string
}

// configuredBrokers returns the external brokers that are not retired, starting with the default
// broker (the adapter key).
func configuredBrokers(c *wire.Config) []configuredBroker {
	var all []configuredBroker
	if IsRemote(c.Adapter) {
		all = append(all, configuredBroker{wire.Broker{Adapter: c.Adapter, State: wire.BrokerActive}, c.Adapter.Name, "adapter"})
	}
	for _, name := range slices.Sorted(maps.Keys(c.Brokers)) {
		if b := c.Brokers[name]; b.State != wire.BrokerRetired {
			all = append(all, configuredBroker{b, name, join("brokers", name)})
		}
	}
	return all
}
