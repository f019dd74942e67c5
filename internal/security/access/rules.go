// Package access defines what each role may do, and derives NATS permissions from those rules.
//
// Access is denied by default: a service endpoint is reachable by users only if it has a Rule.
package access

import (
	"slices"
	"strings"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// Rule grants access to the service endpoints that match a subject pattern.
type Rule struct {
	// Subject is the pattern in its plain form. Users send to its clientwire.UserSubject form.
	Subject string
	// Role is the least role that has access; see Includes.
	Role wire.Role
	// Viewers gives viewers access too, although they do not include Role.
	Viewers bool
	// Action names the operation in the audit log. It is empty if requests are not recorded.
	Action string
	// PerApplication gives restricted operators access, although Role is more than worker. The endpoint confines them.
	PerApplication bool
	// confine returns the parts of Subject that a restricted user may use. If it is nil, such a user
	// may use all of Subject, and the endpoint must check any name in the request's body.
	confine func(subject string, r wire.Restrictions) []string
}

// Check returns FORBIDDEN unless the user has access.
func (r Rule) Check(u *wire.User) error {
	if r.Viewers && u.Role == viewer || r.PerApplication && Includes(u.Role, r.Role) {
		return nil
	}
	return CheckRole(u, r.Role)
}

// Rules returns all rules.
func Rules() []Rule { return slices.Clone(rules) }

// RuleFor returns the rule for a subject in its plain form. The subject may contain wildcards, if
// the rule covers all that they match.
func RuleFor(subject string) (Rule, bool) {
	for i, prefix := range literalPrefixes {
		if strings.HasPrefix(subject, prefix) && matches(rules[i].Subject, subject) {
			return rules[i], true
		}
	}
	return Rule{}, false
}

// literalPrefixes holds the subject of each rule up to its first wildcard. Comparing it is much faster than matches, and
// each shard looks up all of its endpoints when it opens.
var literalPrefixes = func() (prefixes []string) {
	for _, r := range rules {
		prefixes = append(prefixes, r.Subject[:strings.IndexAny(r.Subject+">", "*>")])
	}
	return prefixes
}()

const (
	producer = wire.RoleProducer
	worker   = wire.RoleWorker
	metrics  = wire.RoleMetrics
	viewer   = wire.RoleViewer
	operator = wire.RoleOperator
	admin    = wire.RoleAdmin
)

// rules holds the rule of every operation that users may request, and those of the subjects that have parameters.
var rules = append(operationRules(), patternRules...)

func operationRules() (all []Rule) {
	for _, op := range wire.Operations() {
		if op.Role != wire.RoleService {
			all = append(all, Rule{Subject: op.Subject, Role: op.Role, Viewers: op.Viewers, PerApplication: op.PerApplication, Action: op.Action})
		}
	}
	return all
}

var patternRules = []Rule{
	{Subject: clientwire.SubjectPublishQueue + ">", Role: producer, confine: toExecutions},
	{Subject: clientwire.SubjectPublishTopic + ">", Role: producer, confine: toTopics},
	{Subject: clientwire.SubjectPublishJob + ">", Role: producer, confine: toJobs},
	{Subject: clientwire.SubjectShard + "*.queue.>", Role: producer, confine: toExecutions},
	{Subject: clientwire.SubjectShard + "*.topic.>", Role: producer, confine: toTopics},
	{Subject: clientwire.SubjectShard + "*.job.>", Role: producer, confine: toJobs},
	{Subject: clientwire.SubjectExecutionStatus + "*", Role: producer, Viewers: true, confine: toExecutionIDs},
	{Subject: clientwire.SubjectExecutionSkip + "*", Role: operator, PerApplication: true, Action: "execution.skip"},
	{Subject: clientwire.SubjectExecutionClose + "*", Role: producer, confine: toExecutionIDs},
	{Subject: clientwire.SubjectExecutionCancel + "*", Role: producer, Action: "execution.cancel", confine: toExecutionIDs},
	{Subject: clientwire.SubjectExecutionSignal + "*", Role: producer, Action: "execution.signal", confine: toExecutionIDs},
	{Subject: clientwire.SubjectExecutionStart + "*", Role: producer, confine: toExecutionIDs},
	// These two functions take their target from the body, where NATS cannot check it.
	{Subject: inDefaultNamespace(protocol.FunctionEnqueue), Role: producer, confine: toNothing},
	{Subject: inAllNamespaces(clientwire.FunctionPublish), Role: producer, confine: toNothing},

	{Subject: clientwire.SubjectKeepalive + "*", Role: worker},
	{Subject: clientwire.SubjectRevalidate + "*", Role: worker},
	{Subject: clientwire.SubjectExecutionResults + "*", Role: worker, confine: toExecutionIDs},
	{Subject: inAllNamespaces(clientwire.FunctionDefine), Role: worker, Action: "queue.define"},

	{Subject: wire.HistorySubject("router"), Role: viewer},
	{Subject: wire.HistorySubject("retry"), Role: viewer},
	{Subject: wire.HistorySubject("dlq"), Role: viewer},
	{Subject: wire.SubjectRouterShard + "*." + wire.VerbEntry, Role: viewer},
	{Subject: wire.SubjectRouterShard + "*." + wire.VerbBrokerHistory, Role: viewer},
	{Subject: wire.SubjectRouterShard + "*." + wire.VerbAudit, Role: viewer},
	{Subject: wire.SubjectRetryShard + "*." + wire.VerbAudit, Role: viewer},
	{Subject: wire.SubjectDLQShard + "*." + wire.VerbAudit, Role: viewer},
	{Subject: inDefaultNamespace(clientwire.FunctionListTopics), Role: viewer},
	{Subject: inDefaultNamespace(clientwire.FunctionTopicStats), Role: viewer},
	{Subject: inDefaultNamespace(clientwire.FunctionDLQTopics), Role: viewer},
	{Subject: inDefaultNamespace(clientwire.FunctionDLQMessages), Role: viewer},
	{Subject: inDefaultNamespace(clientwire.FunctionFunctionsInfo), Role: viewer},
	{Subject: inDefaultNamespace(clientwire.FunctionWorkersList), Role: viewer},

	{Subject: wire.SubjectRouterShard + "*." + wire.VerbAcceptLoss, Role: operator, Action: "reconcile.accept-loss"},
	{Subject: inAllNamespaces(clientwire.FunctionRedrive), Role: operator, Action: "dlq.redrive"},
	{Subject: inAllNamespaces(clientwire.FunctionRedriveMessage), Role: operator, Action: "dlq.redrive"},
	{Subject: inAllNamespaces(clientwire.FunctionDiscardMessage), Role: operator, Action: "dlq.discard"},

	{Subject: wire.SubjectBackupBegin, Role: admin, Action: "backup.begin"},
	{Subject: wire.SubjectBackupRead, Role: admin},
}

func inAllNamespaces(function string) string { return clientwire.FunctionSubject("*", function) }

func inDefaultNamespace(function string) string {
	return clientwire.FunctionSubject(protocol.DefaultNamespace, function)
}

func toNothing(string, wire.Restrictions) []string { return nil }

func toExecutions(subject string, r wire.Restrictions) []string {
	return expand(subject, executionTokens(r), ".>")
}

func toExecutionIDs(subject string, r wire.Restrictions) []string {
	return expand(strings.TrimSuffix(subject, "*"), executionTokens(r), "")
}

// executionTokens returns the subject tokens that cover the permitted executions. NATS cannot match a part of a
// token, and does not know an execution's owner. A prefix or an application therefore takes a wildcard, and only the
// router enforces it.
func executionTokens(r wire.Restrictions) []string {
	if len(r.Applications) > 0 || slices.ContainsFunc(r.Executions, func(pattern string) bool { return strings.HasSuffix(pattern, "*") }) {
		return []string{"*"}
	}
	return r.Executions
}

func toTopics(subject string, r wire.Restrictions) []string {
	return expand(subject, dottedPatterns(r.Topics), "")
}

func toJobs(subject string, r wire.Restrictions) []string {
	queues, namespaces := dottedPatterns(Queue.permitted(r)), Namespace.permitted(r)
	subjects := make([]string, 0, len(queues)*len(namespaces))
	for _, queue := range queues {
		subjects = append(subjects, expand(subject, namespaces, "."+queue)...)
	}
	for _, application := range r.Applications { // the router replaces the default namespace, and checks the result
		subjects = append(subjects, expand(subject, []string{protocol.DefaultNamespace}, "."+application+".>")...)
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
