package auditlog

import (
	"cmp"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// unknownTarget is the target of a request type without audit tags that targetOf does not list.
const unknownTarget = "unknown"

// StartupEdit is the Operation.Request of a configuration change that a registry made when it
// started, from its flags or its configuration file. Its reply is a wire.ConfigEditReply.
type StartupEdit struct{}

// Skip is the Operation.Request of a skip of an execution's failed items.
type Skip struct {
	Execution string `audit:"execution"`
	All       bool   `audit:"all"`
	Messages  string `audit:"message"`
	DryRun    bool
}

// Signal is the Operation.Request of a signal. It omits the value, which is application data.
type Signal struct {
	Execution string `audit:"execution"`
	Name      string `audit:"signal"`
	Replace   bool   `audit:"replace"`
}

// targetOf describes what a request selects. It records only tagged or listed fields, because other
// fields hold secrets: configuration values, webhook URLs, signing secrets and token hashes.
func targetOf(request any) string {
	switch q := request.(type) {
	case wire.DLQEditRequest:
		return pairs("message", q.MessageID, "queue", q.Queue, "patch", len(q.Patch) > 0, "redrive", q.Redrive)
	case wire.TaskStartRequest:
		return describeTaskStart(&q)
	case wire.MessageRequest:
		return pairs("message", q.MessageID, "queue", q.Queue, "topic", q.Topic)
	case wire.AcceptLossRequest:
		return pairs("queue", q.Queue, "all", q.Queue == "")
	case wire.WebhookSetRequest:
		return pairs("webhook", q.Name, "execution", q.Execution, "route", q.Route, "topic", q.Topic, "replace", q.Replace)
	case wire.ScheduleAddRequest:
		return describeSchedule(&q)
	case wire.ConfigEdit:
		return pairs("config", "mesh", "restore", q.Restore, "replace", q.Replace, "purge", q.Purge, "abandon", strings.Join(q.Abandon, ","))
	case wire.BackupRequest, wire.MeshResumeRequest:
		return pairs("all", true)
	case wire.FinalizeRequest:
		return pairs("format", "mesh")
	case StartupEdit:
		return pairs("config", "mesh", "startup", true)
	case wire.UserAddRequest:
		r := q.Restrictions
		return pairs("user", q.Name, "role", q.Role, "applications", strings.Join(r.Applications, ","), "executions", strings.Join(r.Executions, ","), "topics", strings.Join(r.Topics, ","),
			"queues", strings.Join(r.Queues, ","), "namespaces", strings.Join(r.Namespaces, ","), "limits", describeLimits(q.Limits), "keep_observers", q.KeepObservers)
	case wire.UserLimitsRequest:
		return pairs("user", q.Name, "limits", describeLimits(q.Limits))
	default:
		if fields := tagged(request); fields != nil {
			return pairs(fields...)
		}
		return unknownTarget
	}
}

// describeTaskStart omits the text of a search or filter, which may quote a payload.
func describeTaskStart(q *wire.TaskStartRequest) string {
	s := &q.Selector
	return pairs("queue", s.Queue, "topic", s.Topic, "execution", s.Execution, "applications", strings.Join(s.Applications, ","), "all", q.All, "cause", s.Cause, "task", s.Task,
		"since", s.Since, "until", s.Until, "search", s.Search != "", "filter", len(s.Filter) > 0, "labels", s.Labels.String(),
		"limit", q.Limit, "rate", q.Rate, "max_failed_percent", q.MaxFailedPercent, "error", s.Error, "message", strings.Join(s.MessageIDs, ","))
}

// describeSchedule omits payloads and headers.
func describeSchedule(q *wire.ScheduleAddRequest) string {
	final, onEnd := cmp.Or(q.Final, &protocol.StageMessage{}), cmp.Or(q.OnEnd, &protocol.EndJob{})
	return pairs("schedule", q.Name, "queue", q.Queue, "topic", q.Topic, "function", q.Function, "namespace", q.Namespace,
		"start", q.Start, "final", final.Route, "on_end", onEnd.Function, "on_end_queue", onEnd.Queue,
		"cron", q.Cron, "time_zone", q.TimeZone, "skip_if_pending", q.SkipIfPending, "replace", q.Replace)
}

// describeLimits returns a sorted list such as "queues:5,workers:10".
func describeLimits(limits wire.Limits) string {
	all := make([]string, 0, len(limits))
	for _, limit := range slices.Sorted(maps.Keys(limits)) {
		all = append(all, fmt.Sprintf("%s:%d", limit, limits[limit]))
	}
	return strings.Join(all, ",")
}

// outcomeOf summarizes a successful reply. It returns "" if the reply adds nothing to the target.
func outcomeOf(reply any) string {
	switch r := reply.(type) {
	case wire.ConfigEditReply:
		keys := make([]string, len(r.Differences))
		for i := range r.Differences {
			keys[i] = r.Differences[i].Key
		}
		return pairs("revision", r.Revision, "keys", strings.Join(keys, ","))
	default:
		return pairs(tagged(reply)...)
	}
}

// isExempt reports whether a request is never recorded: a dry run, or one so frequent that it would displace
// other entries. Those are a signal, unless it replaces a value, and the removal of a diagnostic test's execution.
func isExempt(request any) bool {
	switch q := request.(type) {
	case Signal:
		return !q.Replace
	case wire.ConfigEdit:
		return q.Check
	case wire.TaskStartRequest:
		return q.DryRun
	case wire.DLQEditRequest:
		return q.DryRun
	case wire.QueuePurgeRequest:
		return q.DryRun
	case wire.DelayedOpRequest:
		return q.DryRun
	case Skip:
		return q.DryRun
	case wire.ExecutionRequest:
		return strings.HasPrefix(q.Execution, scope.DiagnosisPrefix)
	default:
		return false
	}
}

// isNoOp reports whether a successful request is of a kind that is routinely sent without effect,
// and had none. Workers define their queues at every start, deployments apply the same
// configuration and schedules repeatedly, and a loss is accepted with one request to every shard.
func isNoOp(request, reply any) bool {
	switch r := reply.(type) {
	case protocol.DefineReply:
		return !r.Changed
	case wire.ScheduleAddReply:
		return !r.Changed
	case wire.ConfigEditReply:
		edit, _ := request.(wire.ConfigEdit)
		return len(r.Differences)+len(edit.Abandon) == 0
	case wire.AcceptLossReply:
		return r == wire.AcceptLossReply{}
	default:
		return false
	}
}

// tagged returns the arguments of pairs for the fields of a struct that have the tag audit:"key". With
// audit:"key,always", a zero value is recorded too.
func tagged(document any) (keysAndValues []any) {
	v := reflect.ValueOf(document)
	if v.Kind() != reflect.Struct {
		return nil
	}
	for field, value := range v.Fields() {
		if key, always := strings.CutSuffix(field.Tag.Get("audit"), ",always"); always {
			keysAndValues = append(keysAndValues, key, fmt.Sprint(value))
		} else if key != "" {
			keysAndValues = append(keysAndValues, key, value.Interface())
		}
	}
	return keysAndValues
}

// pairs formats alternating keys and values as key=value pairs. It omits zero values, and quotes a
// value that could be mistaken for further pairs.
func pairs(keysAndValues ...any) string {
	var all []string
	for i := 0; i+1 < len(keysAndValues); i += 2 {
		if reflect.ValueOf(keysAndValues[i+1]).IsZero() {
			continue
		}
		value := fmt.Sprint(keysAndValues[i+1])
		if t, isTime := keysAndValues[i+1].(time.Time); isTime {
			value = t.UTC().Format(time.RFC3339Nano)
		}
		if quoted := strconv.Quote(value); strings.ContainsAny(quoted, ` =\`) {
			value = quoted
		}
		all = append(all, fmt.Sprintf("%s=%s", keysAndValues[i], value))
	}
	return strings.Join(all, " ")
}
