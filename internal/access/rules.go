// Package access defines what each role may do, and derives NATS permissions from those rules.
//
// Access is denied by default: a service endpoint is reachable by users only if it has a Rule.
package access

import (
	"slices"
	"strings"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Rule grants access to the service endpoints that match a subject pattern.
type Rule struct {
	// Subject is the pattern in its plain form. Users send to its protocol.UserSubject form.
	Subject string
	// Role is the least role that has access; see Includes.
	Role protocol.Role
	// Viewers gives viewers access too, although they do not include Role.
	Viewers bool
	// Action names the operation in the audit log. It is empty if requests are not recorded.
	Action string
	// confine returns the parts of Subject that a restricted user may use. If it is nil, such a user
	// may use all of Subject, and the endpoint must check any name in the request's body.
	confine func(subject string, r protocol.Restrictions) []string
}

// Admits reports whether users with the given role have access.
func (r Rule) Admits(role protocol.Role) bool {
	return Includes(role, r.Role) || r.Viewers && role == viewer
}

// ActionConfigChange is the Rule.Action of a change to the configuration. A registry also records it
// for a change that it makes at startup.
const ActionConfigChange = "config.change"

// Rules returns all rules.
func Rules() []Rule { return slices.Clone(rules) }

// RuleFor returns the rule for a subject in its plain form. The subject may contain wildcards, if
// the rule covers all that they match.
func RuleFor(subject string) (Rule, bool) {
	i := slices.IndexFunc(rules, func(r Rule) bool { return matches(r.Subject, subject) })
	if i < 0 {
		return Rule{}, false
	}
	return rules[i], true
}

const (
	producer = protocol.RoleProducer
	worker   = protocol.RoleWorker
	viewer   = protocol.RoleViewer
	operator = protocol.RoleOperator
	admin    = protocol.RoleAdmin
)

var rules = []Rule{
	{Subject: protocol.SubjectShardInfo, Role: producer},
	{Subject: protocol.SubjectPublishQueue + ">", Role: producer, confine: toExecutions},
	{Subject: protocol.SubjectPublishTopic + ">", Role: producer, confine: toTopics},
	{Subject: protocol.SubjectPublishJob + ">", Role: producer, confine: toJobs},
	{Subject: protocol.SubjectShard + "*.queue.>", Role: producer, confine: toExecutions},
	{Subject: protocol.SubjectShard + "*.topic.>", Role: producer, confine: toTopics},
	{Subject: protocol.SubjectShard + "*.job.>", Role: producer, confine: toJobs},
	{Subject: protocol.SubjectExecutionStatus + "*", Role: producer, Viewers: true, confine: toExecutionIDs},
	// These two functions take their target from the body, where NATS cannot check it.
	{Subject: inDefaultNamespace(protocol.FunctionEnqueue), Role: producer, confine: toNothing},
	{Subject: inAllNamespaces(protocol.FunctionPublish), Role: producer, confine: toNothing},

	{Subject: protocol.SubjectRegister, Role: worker},
	{Subject: protocol.SubjectDeregister, Role: worker},
	{Subject: protocol.SubjectKeepalive + "*", Role: worker},
	{Subject: protocol.SubjectRevalidate + "*", Role: worker},
	{Subject: protocol.SubjectDefine, Role: worker, Action: "queue.define"},
	{Subject: inAllNamespaces(protocol.FunctionDefine), Role: worker, Action: "queue.define"},

	{Subject: protocol.SubjectStats, Role: viewer},
	{Subject: protocol.SubjectReady, Role: viewer},
	{Subject: protocol.SubjectStorage, Role: viewer},
	{Subject: protocol.SubjectClusterStatus, Role: viewer},
	{Subject: protocol.SubjectUpgradeStatus, Role: viewer},
	{Subject: protocol.SubjectWorkers, Role: viewer},
	{Subject: protocol.SubjectSubscription, Role: viewer},
	{Subject: protocol.SubjectFunctions, Role: viewer},
	{Subject: protocol.SubjectPolicy, Role: viewer},
	{Subject: protocol.SubjectObservers, Role: viewer},
	{Subject: protocol.SubjectConfig, Role: viewer},
	{Subject: protocol.SubjectConfigHistory, Role: viewer},
	{Subject: protocol.SubjectDefinitions, Role: viewer},
	{Subject: protocol.SubjectExecutions, Role: viewer},
	{Subject: protocol.SubjectRouterExecutions, Role: viewer},
	{Subject: protocol.SubjectRetryExecutions, Role: viewer},
	{Subject: protocol.SubjectDLQExecutions, Role: viewer},
	{Subject: protocol.SubjectQueues, Role: viewer},
	{Subject: protocol.SubjectDelayedQueues, Role: viewer},
	{Subject: protocol.SubjectDLQQueues, Role: viewer},
	{Subject: protocol.SubjectQueuePeek, Role: viewer},
	{Subject: protocol.SubjectBrokers, Role: viewer},
	{Subject: protocol.SubjectDelayedList, Role: viewer},
	{Subject: protocol.SubjectDLQList, Role: viewer},
	{Subject: protocol.SubjectDLQShow, Role: viewer},
	{Subject: protocol.SubjectDLQSearch, Role: viewer},
	{Subject: protocol.SubjectDLQCauses, Role: viewer},
	{Subject: protocol.SubjectTasks, Role: viewer},
	{Subject: protocol.SubjectTaskShow, Role: viewer},
	{Subject: protocol.SubjectSchedules, Role: viewer},
	{Subject: protocol.SubjectWebhooks, Role: viewer},
	{Subject: protocol.SubjectWebhookShow, Role: viewer},
	{Subject: protocol.HistorySubject("router"), Role: viewer},
	{Subject: protocol.HistorySubject("retry"), Role: viewer},
	{Subject: protocol.HistorySubject("dlq"), Role: viewer},
	{Subject: protocol.SubjectRouterShard + "*." + protocol.VerbEntry, Role: viewer},
	{Subject: protocol.SubjectRouterShard + "*." + protocol.VerbBrokerHistory, Role: viewer},
	{Subject: protocol.SubjectRouterShard + "*." + protocol.VerbAudit, Role: viewer},
	{Subject: protocol.SubjectRetryShard + "*." + protocol.VerbAudit, Role: viewer},
	{Subject: protocol.SubjectDLQShard + "*." + protocol.VerbAudit, Role: viewer},
	{Subject: inDefaultNamespace(protocol.FunctionListTopics), Role: viewer},
	{Subject: inDefaultNamespace(protocol.FunctionTopicStats), Role: viewer},
	{Subject: inDefaultNamespace(protocol.FunctionDLQTopics), Role: viewer},
	{Subject: inDefaultNamespace(protocol.FunctionDLQMessages), Role: viewer},
	{Subject: inDefaultNamespace(protocol.FunctionFunctionsInfo), Role: viewer},
	{Subject: inDefaultNamespace(protocol.FunctionWorkersList), Role: viewer},

	{Subject: protocol.SubjectAuditLog, Role: operator},
	{Subject: protocol.SubjectClusterVerify, Role: operator},
	{Subject: protocol.SubjectDLQRedrive, Role: operator, Action: "dlq.redrive"},
	{Subject: protocol.SubjectDLQDiscard, Role: operator, Action: "dlq.discard"},
	{Subject: protocol.SubjectDLQEdit, Role: operator, Action: "dlq.edit"},
	{Subject: protocol.SubjectDLQImport, Role: operator, Action: "dlq.import"},
	{Subject: protocol.SubjectDelayedRelease, Role: operator, Action: "delayed.release"},
	{Subject: protocol.SubjectDelayedCancel, Role: operator, Action: "delayed.cancel"},
	{Subject: protocol.SubjectTaskRedrive, Role: operator, Action: "dlq.redrive"},
	{Subject: protocol.SubjectTaskDiscard, Role: operator, Action: "dlq.discard"},
	{Subject: protocol.SubjectTaskPause, Role: operator, Action: "task.pause"},
	{Subject: protocol.SubjectTaskResume, Role: operator, Action: "task.resume"}, // the endpoint requires admin for a move
	{Subject: protocol.SubjectTaskCancel, Role: operator, Action: "task.cancel"},
	{Subject: protocol.SubjectQueueRemove, Role: operator, Action: "queue.remove"},
	{Subject: protocol.SubjectQueuePause, Role: operator, Action: "queue.pause"},
	{Subject: protocol.SubjectQueueResume, Role: operator, Action: "queue.resume"},
	{Subject: protocol.SubjectQueuePurge, Role: operator, Action: "queue.purge"},
	{Subject: protocol.SubjectCancel, Role: operator, Action: "message.cancel"},
	{Subject: protocol.SubjectObserverRemove, Role: operator, Action: "observer.remove"},
	{Subject: protocol.SubjectExecutionClose, Role: operator, Action: "execution.close"},
	{Subject: protocol.SubjectExecutionReopen, Role: operator, Action: "execution.reopen"},
	{Subject: protocol.SubjectWebhookSet, Role: operator, Action: "webhook.set"},
	{Subject: protocol.SubjectWebhookRotate, Role: operator, Action: "webhook.rotate"},
	{Subject: protocol.SubjectWebhookRemove, Role: operator, Action: "webhook.remove"},
	// A schedule may have any destination, so its role must be one that cannot be restricted.
	{Subject: protocol.SubjectScheduleAdd, Role: operator, Action: "schedule.add"},
	{Subject: protocol.SubjectScheduleRemove, Role: operator, Action: "schedule.remove"},
	{Subject: protocol.SubjectRouterShard + "*." + protocol.VerbAcceptLoss, Role: operator, Action: "reconcile.accept-loss"},
	{Subject: inAllNamespaces(protocol.FunctionRedrive), Role: operator, Action: "dlq.redrive"},
	{Subject: inAllNamespaces(protocol.FunctionRedriveMessage), Role: operator, Action: "dlq.redrive"},
	{Subject: inAllNamespaces(protocol.FunctionDiscardMessage), Role: operator, Action: "dlq.discard"},

	{Subject: protocol.SubjectConfigEdit, Role: admin, Action: ActionConfigChange},
	{Subject: protocol.SubjectTaskMove, Role: admin, Action: "broker.move"},
	{Subject: protocol.SubjectBackupBegin, Role: admin, Action: "backup.begin"},
	{Subject: protocol.SubjectBackupRead, Role: admin},
	{Subject: protocol.SubjectClusterRemove, Role: admin, Action: "cluster.remove"},
	{Subject: protocol.SubjectUpgradeFinalize, Role: admin, Action: "upgrade.finalize"},
	{Subject: protocol.SubjectUsers, Role: admin},
	{Subject: protocol.SubjectUserAdd, Role: admin, Action: "user.add"},
	{Subject: protocol.SubjectUserRotate, Role: admin, Action: "user.rotate"},
	{Subject: protocol.SubjectUserLimits, Role: admin, Action: "user.limits"},
	{Subject: protocol.SubjectUserRemove, Role: admin, Action: "user.remove"},
}

func inAllNamespaces(function string) string { return protocol.FunctionSubject("*", function) }

func inDefaultNamespace(function string) string {
	return protocol.FunctionSubject(protocol.DefaultNamespace, function)
}

func toNothing(string, protocol.Restrictions) []string { return nil }

func toExecutions(subject string, r protocol.Restrictions) []string {
	return expand(subject, r.Executions, ".>")
}

func toExecutionIDs(subject string, r protocol.Restrictions) []string {
	return expand(strings.TrimSuffix(subject, "*"), r.Executions, "")
}

func toTopics(subject string, r protocol.Restrictions) []string {
	return expand(subject, dottedPatterns(r.Topics), "")
}

func toJobs(subject string, r protocol.Restrictions) []string {
	queues := dottedPatterns(r.Queues)
	subjects := make([]string, 0, len(queues)*len(r.Namespaces))
	for _, queue := range queues {
		subjects = append(subjects, expand(subject, r.Namespaces, "."+queue)...)
	}
	return subjects
}

// expand returns one copy of subject for each name, with the final ">" replaced by name + suffix.
func expand(subject string, names []string, suffix string) []string {
	subjects := make([]string, len(names))
	for i, name := range names {
		subjects[i] = strings.TrimSuffix(subject, ">") + name + suffix
	}
	return subjects
}

// dottedPatterns converts restrictions on names that may contain dots to subject patterns. The
// restriction "*" permits every name, which takes the wildcard ">".
func dottedPatterns(names []string) []string {
	if slices.Contains(names, "*") {
		return []string{">"}
	}
	return names
}

// matches reports whether a NATS subject pattern covers everything that subject matches.
func matches(pattern, subject string) bool {
	for {
		want, patternRest, patternContinues := strings.Cut(pattern, ".")
		got, subjectRest, subjectContinues := strings.Cut(subject, ".")
		switch {
		case want == ">":
			return got != ""
		case got == ">", want != "*" && want != got:
			return false
		case !patternContinues || !subjectContinues:
			return patternContinues == subjectContinues
		}
		pattern, subject = patternRest, subjectRest
	}
}
