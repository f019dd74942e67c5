package execution

import (
	"cmp"
	"strings"

	"github.com/waybill-mq/waybill/internal/security/access"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/internal/ingress/publish"
)

// NATS permissions and names cannot show who owns an execution, so its shard checks that before each change or read.
// A nil user is unrestricted. See docs/design/security.md#applications-as-the-unit-of-access.

// CheckOwner returns FORBIDDEN unless u may use the execution with the given id or, if there is none, may create it.
func (t *Table) CheckOwner(id string, u *wire.User) error {
	if u == nil || u.Restrictions.IsZero() {
		return nil
	}
	return t.checkOwner(t.lookup(id), u)
}

func (t *Table) checkOwner(r *run, u *wire.User) error {
	if u == nil || u.Restrictions.IsZero() || access.PermitsRun(u.Restrictions, r.id, t.ownerOf(r, u)) {
		return nil
	}
	remedy := "use an id that its restrictions permit and no application has reserved"
	if applications := u.Restrictions.Applications; len(applications) > 0 {
		remedy = "use an id of its own, such as one that starts with " + applications[0] + "-"
	}
	return protocol.Errorf(protocol.CodeForbidden, "user %s may not use execution %q, which belongs to others or is reserved for them: %s", u.Name, r.id, remedy)
}

// ownerOf returns r's application. If r has not started, it returns the application that r gets if u creates it without
// a route, as a cancellation does.
func (t *Table) ownerOf(r *run, u *wire.User) string {
	if r.State != "" {
		return r.Application
	}
	application, isReserved := t.Users.Reservation(r.id)
	if isReserved || u == nil || len(u.Restrictions.Applications) == 0 || access.Permits(u.Restrictions, access.Execution, r.id) {
		return application
	}
	return u.Restrictions.Applications[0]
}

// checkDestinations returns FORBIDDEN unless u could publish each message itself. It skips those that are nil.
func checkDestinations(u *wire.User, messages ...*publish.Request) error {
	for _, m := range messages {
		if m == nil {
			continue
		}
		err := access.CheckQueue(u, m.Route.Queue)
		if m.Route.NamedQueue != "" {
			namespace := strings.Join(m.Message.Headers[protocol.HeaderNamespace], "")
			err = cmp.Or(err, access.CheckName(u, access.Namespace, cmp.Or(namespace, protocol.DefaultNamespace)))
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// UserOf returns the user who is charged for an execution that has queues, or "".
func (t *Table) UserOf(id string) string {
	if r := t.find(id); r != nil {
		return r.User
	}
	return ""
}
