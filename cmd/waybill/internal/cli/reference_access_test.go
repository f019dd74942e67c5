package cli

import (
	"slices"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/security/access"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// exampleUser stands for a user's name in the subjects on the access page.
const exampleUser = "USER"

// userRoles are the roles that the tables compare. The role service can use every subject.
var userRoles = []wire.Role{wire.RoleProducer, wire.RoleWorker, wire.RoleMetrics, wire.RoleViewer, wire.RoleOperator, wire.RoleAdmin}

func TestReference_AccessIsCurrent(t *testing.T) {
	p := newPage("Access control")
	p.text("This page lists what each user of a [secured mesh](../how-to/secure-a-mesh.md) may do. Anything that it does not list is denied. " +
		"The same roles and restrictions apply to the [HTTP API](http.md#roles).")
	p.roles()
	p.restrictions()
	p.requestSubjects(t)
	p.otherSubjects()
	p.compare(t, "access.md")
}

func (p *page) roles() {
	purposes := map[wire.Role]string{
		wire.RoleProducer: "Publish messages, create an application's queues, enqueue jobs, call functions, follow and cancel messages by their handles, and start, signal, close, cancel and wait for executions",
		wire.RoleWorker:   "Handle messages, serve functions and change named queues",
		wire.RoleMetrics:  "Read `/metrics`, which has the names of queues and functions, but no payloads. It cannot use NATS",
		wire.RoleViewer:   "Read queues, dead letters with their payloads, histories and the masked configuration",
		wire.RoleOperator: "Redrive, discard and delete messages, manage webhooks and read the audit log",
		wire.RoleAdmin:    "Change the configuration, manage users and take backups, which contain all payloads and secrets",
		wire.RoleService:  "Use every subject, including storage. Only for the mesh's own service programs",
	}
	var rows [][]string
	for _, role := range append(slices.Clone(userRoles), wire.RoleService) {
		var included []string
		for _, other := range userRoles {
			if other != role && access.Includes(role, other) {
				included = append(included, string(other))
			}
		}
		rows = append(rows, []string{quote(role), purposes[role], orDash(strings.Join(included, ", "))})
	}
	p.heading(2, "Roles")
	p.text("A user has exactly one role.")
	p.table(rows, "Role", "Permits", "Also has the access of")
}

func (p *page) restrictions() {
	p.heading(2, "Restrictions")
	p.text("Producers and workers can have any restriction, and operators only `--application`. A user without restrictions can use every name. " +
		"A user with any restriction can use only the listed names. For example, a user with only `--topic orders` can use no named queue and no execution. " +
		"The name `*` permits all names of its kind, except applications. Each list holds at most 64 names.")
	p.table([][]string{
		{"`--application`", "The [application's](#applications) routes, named queues, consumer groups, namespace, executions and declarations", "No"},
		{"`--execution`", "Publishing to and consuming the execution's routes without a dot, and closing, signalling, cancelling and waiting for it, unless an application owns it", "A prefix, such as `acme-*`"},
		{"`--topic`", "Publishing to, observing and listening to the topic, and joining its consumer groups without a dot", "Yes"},
		{"`--queue`", "Enqueuing to the named queue. If its name has no dot, also receiving its jobs and defining it", "Yes"},
		{"`--namespace`", "Calling and enqueuing jobs for the namespace's functions, and [serving them](#namespaces-of-no-application) unless it is an application's. With `--queue`, the default is `default`", "No"},
	}, "Flag of `waybill user add`", "Permits", "Patterns")
	p.text("In a pattern of topics or queues, `*` matches one dot-separated token, and a final `>` matches one or more, as in `orders.>`. " +
		"To enqueue a job, a user needs access to both its named queue and its namespace. That also applies to an `on_end` job that a start or a rerun names.")
	p.applications()
}

func (p *page) applications() {
	p.heading(3, "Applications")
	p.text("**What is named after an application belongs to it. A restricted user needs `--application` to consume, serve or define it. " +
		"Other restrictions permit at most sending to it.**")
	p.table([][]string{
		{"The named queues `billing.*`", "Enqueue, with `--queue billing.refund --namespace billing`"},
		{"The namespace `billing`", "Call all of its functions, with `--namespace billing`"},
		{"The consumer groups `billing.*`", "Publish to their topic, with `--topic`"},
		{"The routes `billing.*`", "Nothing, not even emit a follow-up or name a final stage"},
		{"Each execution whose first route is `billing.*`", "Nothing"},
	}, "`billing` owns", "Another restricted user can")
	p.text("A named queue or consumer group without a dot, and the namespace `default`, belong to no application. " +
		"For example, all workers with `--queue mails` can take each other's jobs from that queue.")
	p.heading(3, "Execution ids")
	p.text("Ids are shared by the whole mesh, so start each with the application's name, as in `billing-order-7`. These unused ids are reserved:")
	p.table([][]string{
		{"Starts with `APP-`, where some user has `--application APP`", "That application. If both `shop` and `shop-eu` exist, `shop-eu-7` belongs to `shop-eu`"},
		{"Matches some user's `--execution`, other than `*`", "The users with that restriction"},
		{"Ends like the id of a scheduled run, as in `-20270328T000000Z`", "Schedules"},
	}, "Id (the first matching row applies)", "Reserved for")
	p.text("Other restricted users get `FORBIDDEN`. An id that is not reserved, such as `order-7`, goes to the first execution that uses it. " +
		"A restricted user that cancels it earlier gets `NOT_FOUND`, and the id stays free.")
	p.text("An execution that a restricted user may use accepts further input only for the routes of its own application. " +
		"If `shop` has opened `crawl-7`, a publish to `crawl-7/billing.fetch` or a close with that final stage fails with `CONFLICT`, even for an unrestricted user. " +
		"To combine applications in one execution, name their routes in its start, or emit the messages from its handlers. Its owner can then read their results.")
	p.heading(3, "Namespaces of no application")
	p.text("A worker with `--namespace mail` can serve the functions of `mail`, unless it has an `--application` or a `--queue` that starts with `mail.`. " +
		"With `--namespace '*'`, it can call every namespace, but serve only `default`.")
	p.text("Such a worker cannot exist together with a user that has `--application mail`, because it could serve that application. " +
		"`waybill user add` and the users file refuse the second of the two with `CONFLICT`.")
}

func (p *page) requestSubjects(t *testing.T) {
	t.Helper()
	subjects, perApplication := map[string][]string{}, map[string][]string{}
	for _, rule := range access.Rules() {
		subject := strings.TrimPrefix(rule.Subject, clientwire.Prefix)
		roles := leastRoles(func(role wire.Role) bool { return rule.Check(&wire.User{Role: role}) == nil })
		if strings.HasPrefix(subject, "fn.") {
			requireInAliases(t, "| "+quote(subject[strings.LastIndex(subject, ".")+1:])+" | "+roles+" |")
			continue
		}
		list := subjects
		if rule.PerApplication {
			list = perApplication
		}
		list[roles] = append(list[roles], quote(subject))
	}
	var rows [][]string
	for suffix, list := range map[string]map[string][]string{"": subjects, ", or an application's operator": perApplication} {
		for roles, names := range list {
			rows = append(rows, []string{roles + suffix, strings.Join(slices.Sorted(slices.Values(names)), ", ")})
		}
	}
	slices.SortFunc(rows, slices.Compare)
	p.heading(2, "Operators of applications")
	p.text("An operator with `--application` has the access of a worker with these applications, and can manage what they own, as the table shows. " +
		"Everything else is `FORBIDDEN`, including message histories, workers, webhooks, metrics and the audit log.")
	p.table([][]string{
		{"Executions", "Those of its applications"},
		{"Queue listings and dead letters", "Those of its stages, named queues and consumer groups. `--all` selects only these"},
		{"Pausing, resuming, purging, showing options, and ready, running or delayed messages", "One of its queues, which the request must name"},
		{"Listing, showing, pausing, resuming and triggering schedules", "Those that its applications declare"},
		{"Tasks", "Those that are limited to its applications. An application can have 8 active tasks"},
	}, "Operations", "Scope")
	p.heading(2, "Requests to the mesh")
	p.text("A user publishes these subjects with the prefix " + quote(clientwire.UserSubject(exampleUser, clientwire.Prefix)) +
		", where `USER` is its name. " +
		"[Authenticated clients](protocol.md#authenticated-clients) describes the protocol, and " +
		"`waybill user permissions NAME` prints the subjects of any user. [Compatibility functions](aliases.md#built-in-functions) have their own tables.")
	p.table(rows, "Least role", "Subjects")
}

// otherSubjects adds the permissions that no rule grants. The role admin has all of them.
func (p *page) otherSubjects() {
	permissions := func(role wire.Role) access.Permissions {
		return access.PermissionsOf(&wire.User{Name: exampleUser, Role: role})
	}
	all := permissions(wire.RoleAdmin)
	var publish, subscribe [][]string
	for _, subject := range all.Publish.Allow {
		if !strings.HasPrefix(subject, clientwire.SubjectUser) {
			publish = append(publish, roleRow(subject, func(role wire.Role) bool { return permissions(role).Publish.Allows(subject) }))
		}
	}
	for _, subject := range all.Subscribe.Allow {
		subscribe = append(subscribe, roleRow(subject, func(role wire.Role) bool { return permissions(role).Subscribe.Allows(subject) }))
	}
	p.heading(2, "Other subjects")
	p.text("A user can also publish to these subjects, for function calls, outcomes and replies:")
	p.table(publish, "Subject", "Least role")
	p.text("A user can subscribe only to these subjects:")
	p.table(subscribe, "Subject", "Least role")
}

// roleRow returns a table row with the subject and the least roles that may use it.
func roleRow(subject string, permits func(wire.Role) bool) []string {
	return []string{quote(subject), leastRoles(permits)}
}

// leastRoles lists the permitted roles that include no other permitted role.
func leastRoles(permits func(wire.Role) bool) string {
	var least []string
	for _, role := range userRoles {
		includes := func(other wire.Role) bool { return other != role && permits(other) && access.Includes(role, other) }
		if permits(role) && !slices.ContainsFunc(userRoles, includes) {
			least = append(least, string(role))
		}
	}
	return strings.Join(least, " or ")
}
