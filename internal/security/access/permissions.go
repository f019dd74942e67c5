package access

import (
	"slices"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// Permissions are NATS subject permissions. The JSON form is that of a nats-server configuration.
//
// They must not be combined with allow_responses. A user that may both call and serve a function
// could otherwise publish to any subject, by naming it as the reply subject of a call to itself.
type Permissions struct {
	Publish   Subjects `json:"publish"`
	Subscribe Subjects `json:"subscribe"`
}

// Subjects lists subject patterns. Deny takes precedence over Allow.
type Subjects struct {
	Allow []string `json:"allow"`
	Deny  []string `json:"deny,omitempty"`
}

// Allows reports whether s permits everything that subject matches, apart from denied subjects that
// a wildcard in it also matches.
func (s Subjects) Allows(subject string) bool {
	covers := func(pattern string) bool { return matches(pattern, subject) }
	return slices.ContainsFunc(s.Allow, covers) && !slices.ContainsFunc(s.Deny, covers)
}

// PermissionsOf returns the NATS permissions of a valid user. Neither Allow list is ever empty,
// which NATS would take to permit everything.
func PermissionsOf(u *wire.User) Permissions {
	if u.Role == wire.RoleService {
		return Permissions{Publish: Subjects{Allow: []string{">"}}, Subscribe: Subjects{Allow: []string{">"}}}
	}
	if u.Role == metrics {
		none := Subjects{Allow: []string{clientwire.InboxPrefix + u.Name + ".>"}, Deny: []string{">"}}
		return Permissions{Publish: none, Subscribe: none}
	}
	p := Permissions{
		Publish:   Subjects{Allow: endpointSubjects(u)},
		Subscribe: Subjects{Allow: []string{clientwire.InboxPrefix + u.Name + ".>"}},
	}
	called, served := Namespace.permitted(u.Restrictions), servedNamespaces(u.Restrictions)
	if u.Restrictions.IsZero() {
		called, served = []string{"*"}, []string{"*"}
	}
	// Calls go directly from the caller to a worker, so their subjects name no user. The plain
	// subjects of the built-in functions lie among them and must be denied.
	functions := expand(clientwire.SubjectFunction, called, ".>")
	if Includes(u.Role, producer) && len(functions) > 0 {
		p.Publish.Allow = append(p.Publish.Allow, functions...)
		p.Publish.Deny = builtinSubjects()
		p.Subscribe.Allow = append(p.Subscribe.Allow, clientwire.CallPrefix+u.Name+".>")
	}
	if !Includes(u.Role, worker) {
		return p
	}
	p.Publish.Allow = append(p.Publish.Allow, clientwire.SubjectOutcome+"*.*", wire.WorkerReplyPrefix+u.Name+".>")
	p.Subscribe.Allow = append(p.Subscribe.Allow, wire.DeliverSubject(u.Name, ">"), clientwire.UserSubject(u.Name, clientwire.SubjectWorker+">"))
	if len(served) > 0 {
		p.Publish.Allow = append(p.Publish.Allow, clientwire.CallPrefix+"*.*")
		p.Subscribe.Allow = append(p.Subscribe.Allow, expand(clientwire.SubjectFunction, served, ".>")...)
		p.Subscribe.Deny = builtinSubjects()
	}
	return p
}

// endpointSubjects returns the subjects on which the user may send requests to services.
func endpointSubjects(u *wire.User) []string {
	var subjects []string
	for _, rule := range rules {
		if rule.Check(u) != nil {
			continue
		}
		plain := []string{rule.Subject}
		if rule.confine != nil && !u.Restrictions.IsZero() {
			plain = rule.confine(rule.Subject, u.Restrictions)
		}
		for _, subject := range plain {
			subjects = append(subjects, clientwire.UserSubject(u.Name, subject))
		}
	}
	return subjects
}

// builtinSubjects returns the plain subjects of the functions that the mesh reserves.
func builtinSubjects() []string {
	functions := clientwire.ReservedFunctions()
	subjects := make([]string, 0, len(functions))
	for _, f := range functions {
		subjects = append(subjects, clientwire.FunctionSubject(f.Namespace, f.ID))
	}
	return subjects
}
