package declarations

import (
	"cmp"
	"context"
	"encoding/json"
	"reflect"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/registry/internal/meshconfig"
)

// Report returns each option of a queue with its value and source. It returns NOT_FOUND for a named queue that does not
// exist, and UNAVAILABLE if the queue's router shard does not respond.
func (m *Manager) Report(ctx context.Context, q wire.OptionsRequest) (report wire.OptionsReport, err error) {
	if report.Queue, err = admin.DefinableName(q.Queue); err != nil {
		return report, err
	}
	now, err := m.Config.Load(ctx)
	if err != nil {
		return report, err
	}
	workers, err := m.Workers.Declarers(ctx)
	if err != nil {
		return report, err
	}
	key := wire.DeclarationKey(report.Queue)
	d := now.Declarations()[key]
	report.Application, report.Worker = d.Application, d.Worker
	if newest, found := m.elect(workers, now).winner(key); found && newest.Declared == d.Declared {
		report.Worker = newest.Worker
	}
	if d.IsPending() {
		report.Pending = describePending(key, d)
	}
	sources := optionSources{}
	sources.add(wire.SourceDeclaration, d.Applied)
	stored, err := m.addOverrides(ctx, now, report.Queue, sources)
	if err != nil {
		return report, err
	}
	policies, err := m.shards.EffectivePolicies(ctx, []wire.Subscription{{Queue: report.Queue, Stored: stored}})
	if err != nil || policies[0] == nil {
		return report, protocol.Errorf(protocol.CodeUnavailable, "the router shard of %s did not report its options: check `waybill mesh stats` and try again", report.Queue)
	}
	report.Options = sources.report(withDefaults(policies[0].QueueOptions), d)
	return report, nil
}

// addOverrides adds the options that definitions and subscribers have set. If the name selects all executions, it
// returns the options of the route, which a shard does not find under such a name.
func (m *Manager) addOverrides(ctx context.Context, now *meshconfig.State, queue string, sources optionSources) (route wire.StoredOptions, err error) {
	if name, isNamed := scope.NamedQueue(queue); isNamed {
		return route, sources.addConfigured(now, name)
	}
	add := func(queue string) (wire.StoredOptions, error) {
		all, defined, err := m.Workers.StoredOptions(ctx, queue)
		sources.addStored(all.QueueOptions, defined)
		return all, err
	}
	if key, isRoute := strings.CutPrefix(queue, scope.QueuePrefix); isRoute {
		executions, name, _ := strings.Cut(key, "/")
		if route, err = add(scope.ScopedName(scope.AllExecutions, name)); err != nil || executions == scope.AllExecutions {
			return route, err
		}
	}
	_, err = add(queue)
	return wire.StoredOptions{}, err
}

// optionSources maps the JSON name of each option that is set to its source. Later additions override earlier ones.
type optionSources map[string]wire.OptionSource

func (s optionSources) add(source wire.OptionSource, o protocol.QueueOptions) {
	for name := range o.All() {
		s[name] = source
	}
}

// addStored adds the stored options of a route or an observer's queue. In a record of format level 6, a subscriber may have overwritten
// a defined value.
func (s optionSources) addStored(all, defined protocol.QueueOptions) {
	s.add(wire.SourceSubscriber, all)
	values := valuesOf(all)
	for name, value := range valuesOf(defined) {
		if values[name] == value {
			s[name] = wire.SourceDefinition
		}
	}
}

func (s optionSources) addConfigured(now *meshconfig.State, queue string) error {
	if now.Definition(queue) == nil {
		return protocol.Errorf(protocol.CodeNotFound, "queue %s is not defined: define it, or list the queues (waybill queue ls)", queue)
	}
	for _, name := range optionNames() {
		if now.Defines(queue, name) {
			s[name] = wire.SourceDefinition
		}
	}
	return nil
}

// displacedBy lists, for each option, the options whose overrides can drop or adjust its declared value.
var displacedBy = map[string][]string{
	"group_field": {"type"}, "serial": {"type", "group_field"}, "on_dead_letter": {"type"},
	"backoff_ms": {"backoff_max_ms"}, "backoff_max_ms": {"backoff_ms"}, "result_max_bytes": {"result_ttl_ms"},
}

func (s optionSources) report(effective protocol.QueueOptions, d wire.Declaration) map[string]wire.ReportedOption {
	values, declared, applied := valuesOf(effective), valuesOf(d.Declared), valuesOf(d.Applied)
	all := map[string]wire.ReportedOption{}
	for _, name := range optionNames() {
		source := cmp.Or(s[name], wire.SourceDefault)
		for _, other := range displacedBy[name] {
			if source == wire.SourceDeclaration && values[name] != applied[name] {
				source = cmp.Or(s[other], source)
			}
		}
		all[name] = wire.ReportedOption{Value: values[name], Source: source, Declared: declared[name], Pending: declared[name] != applied[name]}
	}
	return all
}

// withDefaults adds the defaults that an effective policy leaves unset.
func withDefaults(o protocol.QueueOptions) protocol.QueueOptions {
	defaults := protocol.QueueOptions{Type: protocol.TypeConcurrent, IncompatibleGraceMs: protocol.DefaultIncompatibleGraceMs}
	if o.Type == protocol.TypeFIFO {
		defaults.OnDeadLetter = protocol.DeadLetterContinue
	}
	if o.BackoffMs > 0 {
		defaults.BackoffType, defaults.BackoffMaxMs = protocol.BackoffExponential, max(time.Hour.Milliseconds(), o.BackoffMs)
	}
	return defaults.Merge(o)
}

// valuesOf returns the JSON values of the options that are set, by name.
func valuesOf(o protocol.QueueOptions) (values map[string]any) {
	if encoded, err := json.Marshal(o); err == nil {
		_ = json.Unmarshal(encoded, &values) // it is an object
	}
	return values
}

func optionNames() (names []string) {
	for field := range reflect.TypeFor[protocol.QueueOptions]().Fields() {
		name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
		names = append(names, name)
	}
	return names
}
