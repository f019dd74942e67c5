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

// Parse validates a worker's declaration. It returns INVALID_NAME, INVALID_ARGS or LIMIT_EXCEEDED, and FORBIDDEN unless
// user has the application. The caller sets StartedAt.
func (m *Manager) Parse(a *clientwire.Application, worker string, user *wire.User) (*wire.Declarer, error) {
	w, err := parse(a, worker)
	if err != nil {
		return nil, err
	}
	if err := access.CheckName(user, access.Application, a.Name); err != nil {
		return nil, err
	}
	return w, parseSchedules(w, a.Schedules, user.Name)
}

func parse(a *clientwire.Application, worker string) (*wire.Declarer, error) {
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
		options, optionsErr := normalize(queue, a.Queues[queue])
		if err := cmp.Or(checkKey(a.Name, queue), optionsErr); err != nil {
			e := protocol.AsError(err)
			return nil, protocol.Errorf(e.Code, "application %s cannot declare %.200q: %s", a.Name, queue, e.Message)
		}
		w.Queues[queue] = options
		if len(w.Queues) > maxQueues {
			return nil, protocol.Errorf(protocol.CodeLimitExceeded, "application %s declares more than %d queues and stages: split it", a.Name, maxQueues)
		}
	}
	return w, nil
}

// checkKey returns INVALID_NAME unless key is APP.NAME or */APP.NAME.
func checkKey(application, key string) error {
	name, isStage := strings.CutPrefix(key, wire.StagePrefix)
	switch {
	case !strings.HasPrefix(name, application+"."):
		return protocol.Errorf(protocol.CodeInvalidName, "the name must have the form %s.NAME or, for a stage, */%[1]s.NAME", application)
	case isStage:
		return scope.CheckRoute(name)
	default:
		return cmp.Or(scope.CheckQueue(name), scope.CheckReserved(name))
	}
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
