package cli

import (
	"context"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/security/access"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/natsauth"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

type userCmd struct {
	Add         userAddCmd         `cmd:"" help:"Create a user and its credential files."`
	Ls          userLsCmd          `cmd:"" help:"List users with their roles and restrictions."`
	Limits      userLimitsCmd      `cmd:"" help:"Show or change a user's limits."`
	Rotate      userRotateCmd      `cmd:"" help:"Replace a user's credentials."`
	Rm          userRmCmd          `cmd:"" help:"Remove a user and disconnect it."`
	Permissions userPermissionsCmd `cmd:"" help:"Print a user's permissions for an external NATS server."`
}

// restrictionFlags are not split at commas, because that would drop an empty value and leave the
// user unrestricted.
type restrictionFlags struct {
	Application []string `sep:"none" help:"Let the user use the stages, jobs, functions, consumer groups and executions of this application. Repeatable." placeholder:"NAME"`
	Execution   []string `sep:"none" help:"Let the user use this execution (one run of a pipeline), or those with a prefix such as 'acme-*', unless an application owns them. Repeatable." placeholder:"ID"`
	Topic       []string `sep:"none" help:"Let the user use this topic, or those matching a pattern such as 'orders.>'. Repeatable." placeholder:"TOPIC"`
	Queue       []string `sep:"none" help:"Let the user use this job queue, or those matching a pattern such as 'billing.>'. A queue APP.NAME belongs to an application, so the user can only enqueue to it. Repeatable." placeholder:"QUEUE"`
	Namespace   []string `sep:"none" help:"Let the user use the functions in this namespace, or only call them if it is an application's. Repeatable. With --queue, it defaults to the namespace named default." placeholder:"NAMESPACE"`
}

func (f *restrictionFlags) restrictions() wire.Restrictions {
	r := wire.Restrictions{Applications: f.Application, Executions: f.Execution, Topics: f.Topic, Queues: f.Queue, Namespaces: f.Namespace}
	if len(r.Queues) > 0 && len(r.Namespaces) == 0 {
		r.Namespaces = []string{protocol.DefaultNamespace}
	}
	return r
}

type credentialFlags struct {
	Expires time.Duration `help:"Let the new credentials expire after this time, such as 720h." placeholder:"DURATION"`
	Dir     string        `default:"." help:"Directory for the credential files. Default: the current directory." placeholder:"DIR"`
}

type userAddCmd struct {
	Name string    `arg:"" help:"Name of the user: up to 32 lowercase letters, digits, _ and -."`
	Role wire.Role `required:"" help:"Role: producer, worker, metrics, viewer, operator, admin or service." placeholder:"ROLE"`
	restrictionFlags
	credentialFlags

	Limit    []string `name:"user-limit" sep:"none" help:"Set a limit to a value other than its default, such as workers=5000; see 'waybill user limits --help'. Repeatable." placeholder:"LIMIT=N"`
	External bool     `help:"Create no NATS key, because an external NATS server authenticates the user."`

	KeepObservers bool `help:"Give the user the observer queues of a removed user of the same name, with their messages."`
}

func (c *userAddCmd) Run(a *app) error {
	limits, err := parseLimits(c.Limit)
	if err != nil {
		return err
	}
	q := wire.UserAddRequest{Name: c.Name, Role: c.Role, Restrictions: c.restrictions(), Limits: limits, KeepObservers: c.KeepObservers}
	if err := access.Validate(&wire.User{Name: q.Name, Role: q.Role, Restrictions: q.Restrictions, Limits: limits}); err != nil {
		return err
	}
	nc, err := a.connect()
	if err != nil {
		return err
	}
	defer nc.Close()
	ctx, cancel := context.WithTimeout(a.ctx, requestTimeout)
	defer cancel()
	files := newCredentialFiles(c.Dir, c.Name, !c.External && c.Role != wire.RoleMetrics)
	u, err := files.issue(c.Expires, func(credential wire.Credential) (wire.User, error) {
		q.Credential = credential
		added, err := mesh.Call(ctx, nc, wire.OpUserAdd, q)
		return added, a.credentialError(err)
	})
	if err != nil {
		return err
	}
	if !natsauth.Required(nc) {
		a.hintf("this mesh does not authenticate clients: the credentials have no effect, and the embedded NATS server removes the user once the mesh is secured (see `waybill help init`)")
	}
	return a.showCredentials("added", &u, files)
}

// credentialError describes the failure of a request that carried a new credential, so that
// isRejection recognizes a request that NATS did not deliver. It returns nil if err is nil.
func (a *app) credentialError(err error) error {
	switch {
	case err != nil && a.denial() != nil:
		return a.denial()
	case mesh.IsUndelivered(err):
		return undeliveredError{a.withServiceHint(err)}
	default:
		return a.withServiceHint(err)
	}
}

// showCredentials prints the paths of a user's new credential files and how to use them.
func (a *app) showCredentials(action string, u *wire.User, files credentialFiles) error {
	result := struct {
		*wire.User
		credentialFiles
	}{u, files}
	return a.show(result, func() {
		a.printf("%s user %s with the role %s; expires: %s", action, u.Name, u.Role, credentialExpiry(u))
		if files.Key != "" {
			a.printf("NATS: pass --nkey %s, or set NATS_NKEY to that path", files.Key)
		} else if u.Role != wire.RoleMetrics {
			a.printf("NATS: configure the server with the output of `waybill user permissions %s`, then log in and pass --mesh-user %[1]s", u.Name)
		}
		a.printf("HTTP: send the header \"Authorization: Bearer $(cat %s)\"", files.Token)
		a.hintf("keep the credential files secret; the mesh has no copy of them")
	})
}

// credentialExpiry describes when the user's newest credential expires.
func credentialExpiry(u *wire.User) string {
	if len(u.Credentials) == 0 {
		return "-"
	}
	switch at := u.Credentials[len(u.Credentials)-1].Expires; {
	case at.IsZero():
		return "never"
	case at.After(time.Now()):
		return "in " + approximateDuration(time.Until(at))
	default:
		return "expired " + ago(at)
	}
}

type userLsCmd struct{}

func (*userLsCmd) Run(a *app) error {
	all, err := a.users()
	if err != nil {
		return err
	}
	g := newGrid("NAME", "ROLE", "RESTRICTIONS", "LOGIN", "CREATED", "EXPIRES")
	for i := range all {
		u, login := &all[i], "external"
		if hasKey(u) {
			login = "nkey"
		} else if u.Role == wire.RoleMetrics {
			login = "token"
		}
		g.row(u.Name, u.Role, orDash(describeRestrictions(u.Restrictions)), login, ago(u.Created), credentialExpiry(u))
	}
	return a.showGrid(all, g, "no users; create one with "+a.command("user add NAME --role ROLE"))
}

func describeRestrictions(r wire.Restrictions) string {
	var parts []string
	add := func(kind string, names []string) {
		if len(names) > 0 {
			parts = append(parts, kind+"="+joinAbbreviated(names, ","))
		}
	}
	add("application", r.Applications)
	add("execution", r.Executions)
	add("topic", r.Topics)
	add("queue", r.Queues)
	add("namespace", r.Namespaces)
	return strings.Join(parts, " ")
}

// hasKey reports whether the user logs in to NATS with a key that the mesh manages.
func hasKey(u *wire.User) bool {
	return slices.ContainsFunc(u.Credentials, func(c wire.Credential) bool { return c.Key != "" })
}

func (a *app) users() ([]wire.User, error) {
	list, err := call(a, wire.OpUsers, protocol.Empty{})
	return list.Users, err
}

// findUser returns the user with the given name, or NOT_FOUND.
func (a *app) findUser(name string) (*wire.User, error) {
	all, err := a.users()
	if err != nil {
		return nil, err
	}
	i := slices.IndexFunc(all, func(u wire.User) bool { return u.Name == name })
	if i < 0 {
		return nil, protocol.Errorf(protocol.CodeNotFound, "user %.64q does not exist (see `waybill user ls`)", name)
	}
	return &all[i], nil
}

type userRotateCmd struct {
	Name  string        `arg:"" help:"Name of the user."`
	Grace time.Duration `help:"Keep accepting the previous credentials for this time, such as 1h. Default: revoke them now." placeholder:"DURATION"`
	credentialFlags

	NoExpiry bool `help:"Let the new credentials never expire, although the current ones do."`
}

// checkExpiry returns INVALID_ARGS if the flags conflict, or would remove the expiry time of the
// user's credentials without --no-expiry.
func (c *userRotateCmd) checkExpiry(u *wire.User) error {
	expires := len(u.Credentials) > 0 && !u.Credentials[len(u.Credentials)-1].Expires.IsZero()
	switch {
	case c.NoExpiry && c.Expires > 0:
		return protocol.Errorf(protocol.CodeInvalidArgs, "--expires and --no-expiry conflict: pass only one")
	case expires && !c.NoExpiry && c.Expires <= 0:
		return protocol.Errorf(protocol.CodeInvalidArgs,
			"the credentials of user %s have an expiry time: pass --expires DURATION for the new ones, or --no-expiry to make them permanent; nothing was changed", u.Name)
	default:
		return nil
	}
}

func (c *userRotateCmd) Run(a *app) error {
	current, err := a.findUser(c.Name)
	if err != nil {
		return err
	}
	if err := c.checkExpiry(current); err != nil {
		return err
	}
	files := newCredentialFiles(c.Dir, c.Name, hasKey(current))
	u, err := withAdmin(a, requestTimeout, func(ctx context.Context, nc *nats.Conn) (wire.User, error) {
		return files.replace(c.Expires, func(credential wire.Credential) (wire.User, error) {
			rotated, err := mesh.Call(ctx, nc, wire.OpUserRotate, wire.UserRotateRequest{Name: c.Name, Credential: credential, GraceMs: c.Grace.Milliseconds()})
			return rotated, a.credentialError(err)
		})
	})
	if err != nil {
		return err
	}
	return a.showCredentials("rotated the credentials of", &u, files)
}

type userRmCmd struct {
	Name string `arg:"" help:"Name of the user."`
}

func (c *userRmCmd) Run(a *app) error {
	if _, err := call(a, wire.OpUserRemove, wire.UserRemoveRequest{Name: c.Name}); err != nil {
		return err
	}
	if err := a.show(protocol.Empty{}, func() { a.printf("removed user %s", c.Name) }); err != nil {
		return err
	}
	c.reportObservers(a)
	return nil
}

// reportObservers names the observer queues that the user has left. It
// runs after the removal, so that an unavailable router cannot delay a revocation.
func (c *userRmCmd) reportObservers(a *app) {
	observers, err := request(a, admin.AllObservers, wire.ObserversRequest{})
	if err != nil {
		a.hintf("failed to check for observer queues of %s (%s); list them with %s", c.Name, protocol.CodeOf(err), a.command("observer ls"))
		return
	}
	var queues []string
	for i := range observers {
		if strings.HasPrefix(observers[i].ObserverID, c.Name+":") {
			queues = append(queues, shellQuote(observers[i].Queue))
		}
	}
	if len(queues) > 0 {
		a.hintf("the user's observer queues remain; a new user named %s gets them only with --keep-observers", c.Name)
		a.hintf("  next: remove them with %s", a.command("observer rm "+strings.Join(queues, " ")))
	}
}

type userPermissionsCmd struct {
	Name string    `arg:"" help:"Name of the user."`
	Role wire.Role `help:"Print the permissions for this role, with the given restrictions, instead of those of the stored user." placeholder:"ROLE"`
	restrictionFlags
}

func (c *userPermissionsCmd) Run(a *app) (err error) {
	u := &wire.User{Name: c.Name, Role: c.Role, Restrictions: c.restrictions()}
	switch {
	case c.Role != "":
		err = access.Validate(u)
	case !u.Restrictions.IsZero():
		err = protocol.Errorf(protocol.CodeInvalidArgs, "--application, --execution, --topic, --queue and --namespace require --role: add it, or omit them to use the stored user")
	default:
		u, err = a.findUser(c.Name)
	}
	if err != nil {
		return err
	}
	p := access.PermissionsOf(u)
	return a.show(p, func() {
		a.printf("permissions: {\n  publish: {\n%s  }\n  subscribe: {\n%s  }\n}", formatSubjects(p.Publish), formatSubjects(p.Subscribe))
	})
}

// formatSubjects returns the allow and deny lists in the syntax of a nats-server configuration.
func formatSubjects(s access.Subjects) string {
	var b strings.Builder
	list := func(key string, subjects []string) {
		if len(subjects) == 0 {
			return
		}
		b.WriteString("    " + key + ": [\n")
		for _, subject := range subjects {
			b.WriteString("      " + strconv.Quote(subject) + "\n")
		}
		b.WriteString("    ]\n")
	}
	list("allow", s.Allow)
	list("deny", s.Deny)
	return b.String()
}
