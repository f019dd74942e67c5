package auditlog

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// unknownTarget is the target of a request type that targetOf does not list.
const unknownTarget = "unknown"

// StartupEdit is the Operation.Request of a configuration change that a registry made when it
// started, from its flags or its configuration file. Its reply is a protocol.ConfigEditReply.
type StartupEdit struct{}

// targetOf describes what a request selects. It lists the recorded fields one by one, because other
// fields hold secrets: configuration values, webhook URLs, signing secrets and token hashes.
func targetOf(request any) string {
	switch q := request.(type) {
	case protocol.DefineRequest:
		return pairs("queue", q.Queue)
	case protocol.QueueRemoveRequest:
		return pairs("queue", q.Queue, "purge", q.Purge)
	case protocol.DLQOpRequest:
		return pairs("message", q.MessageID, "queue", q.Queue, "topic", q.Topic, "execution", q.Execution, "all", q.All)
	case protocol.DLQEditRequest:
		return pairs("message", q.MessageID, "queue", q.Queue, "patch", len(q.Patch) > 0, "redrive", q.Redrive)
	case protocol.DLQImportRequest:
		return pairs("dead_letters", strconv.Itoa(len(q.DeadLetters)))
	case protocol.DelayedOpRequest:
		return pairs("message", q.MessageID, "queue", q.Queue, "topic", q.Topic, "execution", q.Execution, "all", q.All)
	case protocol.TaskStartRequest:
		return describeTaskStart(&q)
	case protocol.BrokerMoveRequest:
		return pairs("pattern", q.Pattern, "to", q.To, "rate", q.Rate)
	case protocol.TaskRequest:
		return pairs("task", q.ID)
	case protocol.TaskResumeRequest:
		return pairs("task", q.ID, "rate", q.Rate, "max_failed_percent", q.MaxFailedPercent)
	case protocol.TargetRequest:
		return pairs("queue", q.Queue, "topic", q.Topic)
	case protocol.MessageRequest:
		return pairs("message", q.MessageID, "queue", q.Queue, "topic", q.Topic)
	case protocol.QueuePauseRequest:
		return pairs("queue", q.Queue, "topic", q.Topic, "execution", q.Execution)
	case protocol.QueuePurgeRequest:
		return pairs("queue", q.Queue, "topic", q.Topic, "execution", q.Execution, "delayed", q.Delayed)
	case protocol.CancelRequest:
		return pairs("message", q.MessageID, "queue", q.Queue)
	case protocol.ObserverRemoveRequest:
		return pairs("queue", q.Queue)
	case protocol.AcceptLossRequest:
		return pairs("queue", q.Queue, "all", q.Queue == "")
	case protocol.ExecutionCloseRequest:
		return pairs("execution", q.Execution, "purge", q.Purge)
	case protocol.ExecutionReopenRequest:
		return pairs("execution", q.Execution)
	case protocol.WebhookSetRequest:
		return pairs("webhook", q.Name, "execution", q.Execution, "route", q.Route, "topic", q.Topic, "replace", q.Replace)
	case protocol.WebhookRotateRequest:
		return pairs("webhook", q.Name)
	case protocol.WebhookRequest:
		return pairs("webhook", q.Name)
	case protocol.ScheduleAddRequest:
		return pairs("schedule", q.Name, "queue", q.Queue, "topic", q.Topic, "function", q.Function, "namespace", q.Namespace,
			"cron", q.Cron, "time_zone", q.TimeZone, "replace", q.Replace)
	case protocol.ScheduleRemoveRequest:
		return pairs("schedule", q.Name)
	case protocol.ConfigEdit:
		return pairs("config", "mesh", "restore", q.Restore, "replace", q.Replace, "purge", q.Purge, "abandon", strings.Join(q.Abandon, ","))
	case protocol.BackupRequest:
		return pairs("all", true)
	case protocol.FinalizeRequest:
		return pairs("format", "mesh")
	case StartupEdit:
		return pairs("config", "mesh", "startup", true)
	case protocol.UserAddRequest:
		r := q.Restrictions
		return pairs("user", q.Name, "role", q.Role, "executions", strings.Join(r.Executions, ","), "topics", strings.Join(r.Topics, ","),
			"queues", strings.Join(r.Queues, ","), "namespaces", strings.Join(r.Namespaces, ","), "limits", describeLimits(q.Limits))
	case protocol.UserLimitsRequest:
		return pairs("user", q.Name, "limits", describeLimits(q.Limits))
	case protocol.UserRotateRequest:
		return pairs("user", q.Name, "grace_ms", q.GraceMs)
	case protocol.NodeRemoveRequest:
		return pairs("node", q.Node)
	case protocol.UserRemoveRequest:
		return pairs("user", q.Name)
	default:
		return unknownTarget
	}
}

// describeTaskStart omits the text of a search or filter, which may quote a payload.
func describeTaskStart(q *protocol.TaskStartRequest) string {
	s := &q.Selector
	return pairs("queue", s.Queue, "topic", s.Topic, "execution", s.Execution, "all", q.All, "cause", s.Cause, "task", s.Task,
		"since", s.Since, "until", s.Until, "search", s.Search != "", "filter", len(s.Filter) > 0,
		"limit", q.Limit, "rate", q.Rate, "max_failed_percent", q.MaxFailedPercent, "error", s.Error, "message", strings.Join(s.MessageIDs, ","))
}

// describeLimits returns a sorted list such as "queues:5,workers:10".
func describeLimits(limits protocol.Limits) string {
	all := make([]string, 0, len(limits))
	for _, limit := range slices.Sorted(maps.Keys(limits)) {
		all = append(all, fmt.Sprintf("%s:%d", limit, limits[limit]))
	}
	return strings.Join(all, ",")
}

// outcomeOf summarizes a successful reply. It returns "" if the reply adds nothing to the target.
func outcomeOf(reply any) string {
	switch r := reply.(type) {
	case protocol.DefineReply:
		return pairs("revision", r.Revision)
	case protocol.QueueRemoveReply:
		return pairs("removed", strconv.FormatBool(r.Removed), "discarded", r.Discarded)
	case protocol.DLQOpReply:
		return pairs("count", strconv.FormatInt(r.Count, 10), "refused", r.Refused)
	case protocol.DeadLetter:
		return pairs("queue", r.Queue, "edits", r.Edits)
	case protocol.DLQImportReply:
		return pairs("imported", strconv.FormatInt(r.Imported, 10), "skipped", r.Skipped, "refused", r.Refusal != nil)
	case protocol.DelayedOpReply:
		return pairs("count", strconv.FormatInt(r.Count, 10))
	case protocol.Task:
		return pairs("task", r.ID, "state", r.State, "total", strconv.FormatInt(r.Total, 10), "done", r.Done)
	case protocol.RedriveReply:
		return pairs("count", strconv.FormatInt(r.Redriven, 10))
	case protocol.MessageReply:
		return pairs("count", strconv.FormatInt(r.Redriven, 10))
	case protocol.QueuePauseReply:
		return pairs("queues", r.Queues, "changed", strconv.Itoa(r.Changed))
	case protocol.QueuePurgeReply:
		return pairs("queues", r.Queues, "ready", strconv.FormatInt(r.Ready, 10), "delayed", r.Delayed)
	case protocol.CancelReply:
		return pairs("ready", r.Ready, "delayed", r.Delayed, "running", r.Running)
	case protocol.ObserverRemoveReply:
		return pairs("discarded", r.Discarded, "dead_letters", r.DeadLetters)
	case protocol.AcceptLossReply:
		return pairs("missing", r.Missing, "unverified", r.Unverified)
	case protocol.FinalizeReply:
		return pairs("previous_level", r.PreviousLevel, "level", r.Level)
	case protocol.Execution:
		return pairs("state", r.State, "remaining", r.Remaining)
	case protocol.Webhook:
		return pairs("revision", r.Revision)
	case protocol.ConfigEditReply:
		keys := make([]string, len(r.Differences))
		for i := range r.Differences {
			keys[i] = r.Differences[i].Key
		}
		return pairs("revision", r.Revision, "keys", strings.Join(keys, ","))
	default:
		return ""
	}
}

// isExempt reports whether a request is never recorded: a dry run, or the removal of a temporary
// execution, which follows every diagnostic test and would displace other entries.
func isExempt(request any) bool {
	switch q := request.(type) {
	case protocol.ConfigEdit:
		return q.Check
	case protocol.TaskStartRequest:
		return q.DryRun
	case protocol.BrokerMoveRequest:
		return q.DryRun
	case protocol.DLQEditRequest:
		return q.DryRun
	case protocol.ExecutionCloseRequest:
		return strings.HasPrefix(q.Execution, scope.DiagnosisPrefix)
	case protocol.ExecutionReopenRequest:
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
	case protocol.ScheduleAddReply:
		return !r.Changed
	case protocol.ConfigEditReply:
		edit, _ := request.(protocol.ConfigEdit)
		return len(r.Differences)+len(edit.Abandon) == 0
	case protocol.AcceptLossReply:
		return r == protocol.AcceptLossReply{}
	default:
		return false
	}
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
