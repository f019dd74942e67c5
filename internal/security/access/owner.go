package access

import (
	"slices"
	"strings"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// Only an application's own users consume, serve or define what the application owns. Every other restriction permits at
// most sending to it. See docs/design/security.md#sending-and-consuming.

// ownerOf returns the application that owns a named queue or a consumer group. It returns "" if the name does not start
// with a valid application, because no user could then be given access to it.
func ownerOf(name string) string {
	if application := scope.ApplicationOf(name); application != "" && scope.CheckApplication(application) == nil {
		return application
	}
	return ""
}

// PermitsJobs reports whether r permits receiving the jobs of a named queue and changing its definition.
func PermitsJobs(r wire.Restrictions, queue string) bool {
	if r.IsZero() {
		return true
	}
	if application := ownerOf(queue); application != "" {
		return PermitsApplication(r, application)
	}
	return Permits(r, Queue, queue)
}

// CheckJobs returns FORBIDDEN unless PermitsJobs holds for the user.
func CheckJobs(u *wire.User, queue string) error {
	if err := CheckName(u, Queue, queue); err != nil || PermitsJobs(u.Restrictions, queue) {
		return err
	}
	return protocol.Errorf(protocol.CodeForbidden, "user %s may only enqueue jobs in %.200q, which belongs to application %s: "+
		"to define the queue or run its jobs, use a user with --application %[3]s", u.Name, queue, ownerOf(queue))
}

// CheckGroup returns FORBIDDEN if a consumer group belongs to an application that the user does not have. It does not check
// the topic.
func CheckGroup(u *wire.User, group string) error {
	application := ownerOf(group)
	if application == "" || PermitsApplication(u.Restrictions, application) {
		return nil
	}
	return protocol.Errorf(protocol.CodeForbidden, "user %s may not join consumer group %.200q, which belongs to application %s: "+
		"choose a group that starts with its own application and a dot, or use a user with --application %[3]s", u.Name, group, application)
}

// CheckServing returns FORBIDDEN unless the user may serve the functions of a namespace.
func CheckServing(u *wire.User, namespace string) error {
	if err := CheckName(u, Namespace, namespace); err != nil || u.Restrictions.IsZero() || slices.Contains(servedNamespaces(u.Restrictions), namespace) {
		return err
	}
	return protocol.Errorf(protocol.CodeForbidden, "user %s may call the functions of namespace %q, but not serve them: use a user with --application %[2]s", u.Name, namespace)
}

// servedNamespaces returns the namespaces in which r, which is not zero, permits serving functions.
func servedNamespaces(r wire.Restrictions) []string {
	served := slices.Concat(r.Applications, plainNamespaces(r))
	if Permits(r, Namespace, protocol.DefaultNamespace) {
		served = append(served, protocol.DefaultNamespace)
	}
	return served
}

// plainNamespaces returns the entries of r.Namespaces, other than the default one, that r permits serving. A namespace's
// name does not show whether it is an application's. It counts as one if r has applications or one of that name's queues,
// and CheckNamespaces rules out the remaining case.
func plainNamespaces(r wire.Restrictions) []string {
	if len(r.Applications) > 0 {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(r.Namespaces), func(namespace string) bool {
		return namespace == "*" || namespace == protocol.DefaultNamespace ||
			slices.ContainsFunc(r.Queues, func(queue string) bool { return strings.HasPrefix(queue, namespace+".") })
	})
}

// CheckNamespaces returns CONFLICT if one of two users could serve the namespace of an application that only the other
// has. added is the user that is about to be added.
func CheckNamespaces(added, other *wire.User) error {
	if namespace := servedApplication(added, other); namespace != "" {
		return protocol.Errorf(protocol.CodeConflict, "cannot add user %s: it could serve the functions of application %s, which user %s has; "+
			"pass --application %[2]s to serve them, or, only to call them, choose the role producer or also pass the user's own --application", added.Name, namespace, other.Name)
	}
	if namespace := servedApplication(other, added); namespace != "" {
		return protocol.Errorf(protocol.CodeConflict, "cannot add user %s: worker %s could serve the functions of application %s through its --namespace; "+
			"first replace that worker's user with one that has --application %[3]s, or choose another name for the application", added.Name, other.Name, namespace)
	}
	return nil
}

// servedApplication returns an application of owner whose namespace is among the plain namespaces of u, or "".
func servedApplication(u, owner *wire.User) string {
	if u.Role != worker || len(owner.Restrictions.Applications) == 0 {
		return ""
	}
	for _, namespace := range plainNamespaces(u.Restrictions) {
		if slices.Contains(owner.Restrictions.Applications, namespace) {
			return namespace
		}
	}
	return ""
}
