package brokertest

import (
	"context"
	"crypto/rand"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/security/access"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/natsauth"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// user is an identity with which a case connects.
type user struct {
	name string // empty for a service, and on a mesh without authentication
	auth natsauth.Options
	nc   *nats.Conn
}

// subject returns the form of a plain subject that the user must publish to.
func (u user) subject(plain string) string { return clientwire.UserSubject(u.name, plain) }

// users are the identities of one case. On a mesh without authentication, they share one connection.
type users struct {
	producer user
	consumer user // has the worker role; all workers of the case belong to it
	operator user
}

// unrestrictedCases names the cases whose producer and workers cannot be confined to the case's own
// execution, topics, named queue and namespace.
var unrestrictedCases = []string{
	// These send invalid names, which restrictions would deny before the mesh could validate them.
	"PublishRefused", "TopicRefused", "JobDefined",
	// These call the built-in enqueue function, which restricted users may not call.
	"JobRuns", "JobRefused", "JobNamespaces",
	// These make up further names.
	"Isolation", "ExecutionSimilarIDs", "OnEnd_InEachShard", "Result_PerNamespace", "Start_Rerun",
	"Deadline_KeepsDeadLetters", "Deadline_EndsWaitOfFailedRun",
	// These use routes with a dot, which belong to applications.
	"Names", "TopicNames", "RouteForms", "DeadLettersByApplication", "Declaration_RegroupsBacklog", "Declaration_OnceFieldCoversBacklog",
	// These set the options of a route in all executions.
	"Once_CoversFirstMessageOfQueue",
	"RateLimit_SpansExecutions", "RateLimit_SharedBurstAndChange", "RateLimit_GroupSpansExecutions", "RateLimit_GroupOverRestart",
}

// logIn creates and connects the users of the named case.
func (s *suite) logIn(caseName string) {
	s.Helper()
	if s.AddUser == nil {
		shared := user{nc: s.connect(user{})}
		s.users = users{producer: shared, consumer: shared, operator: shared}
		return
	}
	var own wire.Restrictions
	if !slices.Contains(unrestrictedCases, caseName) {
		own = wire.Restrictions{
			Executions: []string{s.execution, s.execution + "b", s.execution + "p", pad(s.execution)}, // some cases need a second execution
			Topics:     []string{s.topicPrefix() + ">"},
			Queues:     []string{s.execution, s.endQueue()},
			Namespaces: []string{s.execution},
		}
	}
	s.users = users{
		producer: s.newUser(wire.RoleProducer, own),
		consumer: s.newUser(wire.RoleWorker, own),
		operator: s.newUser(wire.RoleOperator, wire.Restrictions{}),
	}
}

// newUser creates and connects a user with a random name. It requires Target.AddUser.
func (s *suite) newUser(role wire.Role, restrictions wire.Restrictions) user {
	s.Helper()
	name := string(role) + "-" + strings.ToLower(rand.Text()[:12])
	u := user{auth: s.AddUser(s.T, name, role, restrictions)}
	if role != wire.RoleService {
		u.name = name
	}
	u.nc = s.connect(u)
	return u
}

// userFor returns the least privileged user that may send a request on a plain subject.
func (s *suite) userFor(subject string) user {
	rule, _ := access.RuleFor(subject)
	switch {
	case subject == clientwire.SubjectDefine: // a producer may only declare the queue of an application
		return s.consumer
	case access.Includes(wire.RoleProducer, rule.Role):
		return s.producer
	case access.Includes(wire.RoleWorker, rule.Role):
		return s.consumer
	default:
		return s.operator
	}
}

// serviceConn returns a connection that may use the subjects that are reserved for services.
func (s *suite) serviceConn() *nats.Conn {
	s.Helper()
	if s.AddUser == nil {
		return s.operator.nc
	}
	return s.newUser(wire.RoleService, wire.Restrictions{}).nc
}

// connect opens a connection of u that is closed when the case ends.
func (s *suite) connect(u user) *nats.Conn {
	s.Helper()
	options, err := u.auth.NATS()
	if err != nil {
		s.Fatalf("reading the credentials: %v", err)
	}
	options = append(options, nats.Timeout(testTimeout), nats.MaxReconnects(-1), nats.ReconnectWait(50*time.Millisecond))
	if u.name != "" {
		options = append(options, nats.CustomInboxPrefix(clientwire.InboxPrefix+u.name), nats.ErrorHandler(s.onAsyncError))
	}
	nc, err := nats.Connect(s.URL, append(options, s.NATS...)...)
	if err != nil {
		s.Fatalf("connecting: %v", err)
	}
	s.Cleanup(nc.Close)
	return nc
}

func (s *suite) onAsyncError(_ *nats.Conn, _ *nats.Subscription, err error) {
	if errors.Is(err, nats.ErrPermissionViolation) {
		s.deny(err)
	}
}

// failIfDenied fails the case if NATS has denied a subject to one of its users.
func (s *suite) failIfDenied() {
	if err := context.Cause(s.permitted); errors.Is(err, nats.ErrPermissionViolation) {
		s.Error(err)
	}
}
