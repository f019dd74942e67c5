package declarations

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/waybill-mq/waybill/internal/security/access"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

const (
	maxQueues   = 1000 // in one registration
	maxUptimeMs = 100 * protocol.MaxDurationMs
)

// Parse validates a declaration and limits its stages to the executions that user may use. It returns INVALID_NAME,
// INVALID_ARGS, FORBIDDEN or LIMIT_EXCEEDED. The caller sets StartedAt.
func (m *Manager) Parse(a *clientwire.Application, worker string, user *wire.User) (*wire.Declarer, error) {
	if err := scope.CheckApplication(a.Name); err != nil {
		return nil, err
	}
	if a.UptimeMs < 0 || a.UptimeMs > maxUptimeMs {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "invalid uptime_ms %d: send the milliseconds since the worker started", a.UptimeMs)
	}
	if a.Concurrency < 0 || a.Concurrency > protocol.MaxConcurrency {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "invalid concurrency for application %s: got %d, must be from 1 to %d, or omitted to use only the limits of its stages and functions", a.Name, a.Concurrency, protocol.MaxConcurrency)
	}
	w := &wire.Declarer{Application: a.Name, Worker: worker, Queues: map[string]protocol.QueueOptions{}}
	for _, queue := range slices.Sorted(maps.Keys(a.Queues)) {
		keys, nameErr := keysOf(a.Name, queue, user)
		options, optionsErr := normalize(queue, a.Queues[queue])
		if err := cmp.Or(nameErr, optionsErr); err != nil {
			e := protocol.AsError(err)
			return nil, protocol.Errorf(e.Code, "application %s cannot declare %.200q: %s", a.Name, queue, e.Message)
		}
		for _, key := range keys {
			w.Queues[key] = options
		}
		if len(w.Queues) > maxQueues {
			return nil, protocol.Errorf(protocol.CodeLimitExceeded, "application %s declares more than %d queues and stages: split it", a.Name, maxQueues)
		}
	}
	return w, nil
}

// keysOf returns the keys of wire.Declarations that user declares with the name NAME or */ROUTE.
func keysOf(application, queue string, user *wire.User) ([]string, error) {
	name, isStage := strings.CutPrefix(queue, scope.AllExecutions+"/")
	if !strings.HasPrefix(name, application+".") {
		return nil, protocol.Errorf(protocol.CodeInvalidName, "the name must have the form %s.NAME or, for a stage, */%[1]s.NAME", application)
	}
	if !isStage {
		return []string{name}, cmp.Or(scope.CheckQueue(name), scope.CheckReserved(name), access.CheckName(user, access.Queue, name))
	}
	if len(user.Restrictions.Executions) == 0 {
		return []string{queue}, cmp.Or(scope.CheckRoute(name), access.CheckName(user, access.Execution, scope.AllExecutions))
	}
	var keys []string
	for _, pattern := range user.Restrictions.Executions {
		keys = append(keys, pattern+"/"+name)
	}
	return keys, scope.CheckRoute(name)
}

// normalize validates the options of a queue and returns their stored form.
func normalize(queue string, o protocol.QueueOptions) (protocol.QueueOptions, error) {
	normal := wire.NormalizeOptions(o, protocol.KindWork)
	if wire.IsStage(queue) {
		return normal, o.Validate(protocol.KindWork)
	}
	normal.Serial = o.Serial // a named queue has no default
	return normal, wire.QueueDefinition{QueueOptions: o}.Validate()
}
