package access

import (
	"cmp"
	"regexp"
	"slices"
	"strings"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// included lists, for each role, the roles whose access it has.
var included = map[wire.Role][]wire.Role{
	producer:         {producer},
	worker:           {producer, worker},
	metrics:          {metrics},
	viewer:           {metrics, viewer},
	operator:         {producer, worker, metrics, viewer, operator},
	admin:            {producer, worker, metrics, viewer, operator, admin},
	wire.RoleService: {producer, worker, metrics, viewer, operator, admin, wire.RoleService},
}

// Includes reports whether role has all access that required has.
func Includes(role, required wire.Role) bool { return slices.Contains(included[role], required) }

// Kind is a kind of name that a restriction applies to. Its value appears in errors.
type Kind string

// Kinds of restricted names.
const (
	Application Kind = "application"
	Execution   Kind = "execution"
	Topic       Kind = "topic"
	Queue       Kind = "named queue"
	Namespace   Kind = "namespace"
)

// listed returns the entries of r for names of kind k.
func (k Kind) listed(r wire.Restrictions) []string {
	switch k {
	case Application:
		return r.Applications
	case Execution:
		return r.Executions
	case Topic:
		return r.Topics
	case Queue:
		return r.Queues
	case Namespace:
		return r.Namespaces
	default:
		return nil
	}
}

// permitted is like listed, but includes the patterns that r's applications imply.
func (k Kind) permitted(r wire.Restrictions) []string {
	if k == Queue {
		return slices.Concat(r.Queues, expand("", r.Applications, ".>"))
	}
	if k == Namespace {
		return slices.Concat(r.Namespaces, r.Applications)
	}
	return k.listed(r)
}

// Permits reports whether r permits a name of the given kind. For an execution, it applies only if the execution belongs
// to no application; see PermitsRun. For a named queue or a namespace, it covers only sending; see PermitsJobs and
// CheckServing.
func Permits(r wire.Restrictions, kind Kind, name string) bool {
	if r.IsZero() || kind == Queue && PermitsApplication(r, scope.ApplicationOf(name)) || kind == Namespace && PermitsApplication(r, name) {
		return true
	}
	return slices.ContainsFunc(kind.listed(r), func(pattern string) bool {
		if prefix, isPrefix := strings.CutSuffix(pattern, "*"); isPrefix && (kind == Execution || prefix == "") {
			return name != "" && strings.HasPrefix(name, prefix)
		}
		return matches(pattern, name)
	})
}

// PermitsApplication reports whether r is zero or lists the application.
func PermitsApplication(r wire.Restrictions, name string) bool {
	return r.IsZero() || slices.Contains(r.Applications, name)
}

// PermitsQueue reports whether r permits a queue, given its full name. It decides by the name alone, so it does not check
// who owns a route's execution. A restricted user may use no queue of a topic by its name.
func PermitsQueue(r wire.Restrictions, queue string) bool {
	kind, name := RestrictionOf(queue)
	return Permits(r, kind, name)
}

// CheckQueue returns FORBIDDEN unless PermitsQueue holds for the user.
func CheckQueue(u *wire.User, queue string) error {
	kind, name := RestrictionOf(queue)
	return CheckName(u, kind, name)
}

// PermitsRun reports whether r permits the execution with the given id and application, which is "" if it has none.
func PermitsRun(r wire.Restrictions, id, application string) bool {
	if application != "" {
		return PermitsApplication(r, application)
	}
	return Permits(r, Execution, id)
}

// CheckName returns FORBIDDEN unless the user's restrictions permit a name of the given kind.
func CheckName(u *wire.User, kind Kind, name string) error {
	if Permits(u.Restrictions, kind, name) {
		return nil
	}
	permitted := cmp.Or(strings.Join(kind.permitted(u.Restrictions), ", "), "none")
	if kind == Application && len(u.Restrictions.Applications) == 0 {
		permitted += " (a route that starts with an application's name and a dot needs a user with --application)"
	}
	return protocol.Errorf(protocol.CodeForbidden, "user %s may not use %s %.200q; permitted: %s", u.Name, kind, name, permitted)
}

// CheckRole returns FORBIDDEN unless the user's role includes required. A restricted operator counts as a worker,
// because only the operations with Rule.PerApplication confine it.
func CheckRole(u *wire.User, required wire.Role) error {
	switch {
	case !Includes(u.Role, required):
		return protocol.Errorf(protocol.CodeForbidden, "user %s has the role %s, but this operation requires %s", u.Name, u.Role, required)
	case !u.Restrictions.IsZero() && !Includes(worker, required):
		return protocol.Errorf(protocol.CodeForbidden, "user %s is restricted to the applications %s, but this operation is not limited to applications: use an unrestricted user with the role %s",
			u.Name, strings.Join(u.Restrictions.Applications, ", "), required)
	}
	return nil
}

// ConfinementOf returns the applications to which a user's administrative requests are limited, or nil. It is nil for
// producers and workers, because only services send such requests on their behalf.
func ConfinementOf(u *wire.User) wire.Applications {
	if u.Role != operator {
		return nil
	}
	return u.Restrictions.Applications
}

// WorkerID returns the qualified id of a worker from the id that a client sent. The user is empty if
// the client named none. It returns INVALID_NAME unless id is a single token, so no client can refer
// to a worker of another user.
func WorkerID(user, id string) (string, error) {
	if err := scope.CheckToken(id); err != nil {
		return "", err
	}
	return clientwire.QualifyWorker(user, id), nil
}

// maxRestrictions limits each list of restrictions. A job permission is needed for each pair of
// named queue and namespace.
const maxRestrictions = 64

var userName = regexp.MustCompile(`^[a-z0-9][a-z0-9_-]{0,31}$`)

// reservedNames would make a user's workers, observers or audit entries look like the mesh's own.
var reservedNames = []string{protocol.LocalUser, "webhook", "waybill"}

// ValidateName returns INVALID_NAME unless name can be a user's name.
func ValidateName(name string) error {
	if !userName.MatchString(name) {
		return protocol.Errorf(protocol.CodeInvalidName, "invalid user name %.64q: use 1 to 32 lowercase letters, digits, - or _, starting with a letter or digit", name)
	}
	if slices.Contains(reservedNames, name) {
		return protocol.Errorf(protocol.CodeInvalidName, "the user name %q is reserved: choose another", name)
	}
	return nil
}

// Validate returns INVALID_NAME or INVALID_ARGS if the user's name, role, restrictions or limits
// are invalid.
func Validate(u *wire.User) error {
	if err := ValidateName(u.Name); err != nil {
		return err
	}
	if included[u.Role] == nil {
		return protocol.Errorf(protocol.CodeInvalidArgs, "invalid role %.64q: must be producer, worker, metrics, viewer, operator, admin or service", u.Role)
	}
	r := u.Restrictions
	if isPlain := len(r.Executions)+len(r.Topics)+len(r.Queues)+len(r.Namespaces) > 0; !r.IsZero() && u.Role != producer && u.Role != worker && (isPlain || u.Role != operator) {
		return protocol.Errorf(protocol.CodeInvalidArgs, "the role %s cannot be restricted in this way: producers and workers can have any restriction, and operators only applications", u.Role)
	}
	if len(r.Queues) > 0 && len(r.Namespaces) == 0 {
		return protocol.Errorf(protocol.CodeInvalidArgs, "a job addresses a function in a namespace, so a user with named queues also needs a namespace, such as %q", protocol.DefaultNamespace)
	}
	return cmp.Or(
		validateLimits(u),
		validateList(Application, r, scope.CheckApplication),
		validateList(Execution, r, checkExecutionPattern),
		validateList(Namespace, r, scope.CheckNamespace),
		validateList(Topic, r, withWildcards(scope.CheckTopic)),
		validateList(Queue, r, withWildcards(scope.CheckQueue)),
	)
}

func validateList(kind Kind, r wire.Restrictions, check func(string) error) error {
	if names := kind.permitted(r); len(names) > maxRestrictions {
		return protocol.Errorf(protocol.CodeInvalidArgs, "%d %s restrictions exceed the limit of %d: use several users", len(names), kind, maxRestrictions)
	}
	for _, name := range kind.listed(r) {
		if err := check(name); err != nil && (name != "*" || kind == Application) {
			return err
		}
	}
	return nil
}

func checkExecutionPattern(pattern string) error {
	return scope.CheckExecution(strings.TrimSuffix(pattern, "*"))
}

// withWildcards returns a check that also accepts "*" as any token and ">" as the last token.
func withWildcards(check func(string) error) func(string) error {
	return func(pattern string) error {
		tokens := strings.Split(pattern, ".")
		for i, token := range tokens {
			if token == "*" || token == ">" && i == len(tokens)-1 {
				tokens[i] = "x"
			}
		}
		if check(strings.Join(tokens, ".")) == nil {
			return nil
		}
		return check(pattern) // quotes the pattern as it was written
	}
}

// RestrictionOf returns the name that restrictions check for a named queue or a route, given its full name.
func RestrictionOf(queue string) (kind Kind, name string) {
	if name, isNamed := scope.NamedQueue(queue); isNamed {
		return Queue, name
	}
	if application := scope.ApplicationOf(queue); application != "" && strings.HasPrefix(queue, scope.QueuePrefix) {
		return Application, application
	}
	return Execution, scope.ExecutionOf(queue)
}
