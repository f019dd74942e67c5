package execution

import (
	"cmp"
	"strings"

	"github.com/waybill-mq/waybill/internal/security/access"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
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
	if u == nil || u.Restrictions.IsZero() {
		return nil
	}
	// Anyone can predict the id of a schedule's next execution, and taking it would suppress the tick.
	isFutureTick := r.State == "" && wire.IsTickID(r.id) && !t.isReserved(r.id)
	if !isFutureTick && access.PermitsRun(u.Restrictions, r.id, t.ownerOf(r, u)) {
		return nil
	}
	return protocol.Errorf(protocol.CodeForbidden, "user %s may not use execution %q, which belongs to others or is reserved for them: %s",
		u.Name, r.id, idRemedy(cmp.Or(u.Restrictions.Applications...), r.id))
}

func (t *Table) isReserved(id string) bool {
	_, isReserved := t.Users.Reservation(id)
	return isReserved
}

// idRemedy recommends an id to an application whose first choice is taken. application is "" for a client that has none.
func idRemedy(application, id string) string {
	switch prefix := application + "-"; {
	case application == "":
		return "ids are shared by the whole mesh, so use one with a prefix of its own"
	case strings.HasPrefix(id, prefix):
		return "use another id that starts with " + prefix
	default:
		return "ids are shared by the whole mesh, so use one with the application's prefix, such as " + prefix + id
	}
}

// checkEarlyCancel returns NOT_FOUND unless u may cancel r, which has not started. That blocks the id, so a restricted user
// may do so only if the id is reserved. checkOwner has ruled out a reservation for others.
func (t *Table) checkEarlyCancel(r *run, u *wire.User) error {
	if u == nil || u.Restrictions.IsZero() || t.isReserved(r.id) {
		return nil
	}
	return protocol.Errorf(protocol.CodeNotFound, "execution %s does not exist, and was not cancelled: only a reserved id can be cancelled before its start, and %s",
		r.id, idRemedy(cmp.Or(u.Restrictions.Applications...), r.id))
}

// CheckInput returns CONFLICT if a client other than the execution's own handlers may not add a message to a queue.
func (t *Table) CheckInput(queueName string) error {
	id := scope.ExecutionOf(queueName)
	if id == "" {
		return nil
	}
	return t.checkInput(t.lookup(id), queueName)
}

// checkInput applies to unrestricted clients too. One that publishes for several applications, such as an outbox relay,
// cannot know that another application has taken the id, and that application's users could read the message's result.
func (t *Table) checkInput(r *run, queueName string) error {
	application := scope.ApplicationOf(queueName)
	if r.State == "" || application == r.Application || !t.Users.HasRestrictedUsers(r.id, r.Application) {
		return nil
	}
	return protocol.Errorf(protocol.CodeConflict, "execution %s belongs to another application than route %s, so the message was not stored: %s",
		r.id, scope.Template(queueName), idRemedy(application, r.id))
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
