package security_test

import (
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/security/access"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/test/harness/secured"
)

func TestMatrix_EveryRoleAgainstEverySubject(t *testing.T) {
	t.Parallel()
	m := secured.Start(t)
	live := liveSubjects(t, connect(t, m, m.Service))
	t.Run("EveryEndpointIsClassified", func(t *testing.T) { checkClassified(t, live) })
	t.Run("EveryRuleHasAnEndpoint", func(t *testing.T) {
		for _, rule := range access.Rules() {
			if len(within(live, inForm("*", rule.Subject))) == 0 {
				t.Errorf("no service subscribes to the users' form of %s: remove the access rule or serve it", rule.Subject)
			}
		}
	})
	grants := expectedGrants(t, live)
	for _, name := range everyone.names() {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			checkGrants(t, connect(t, m, userNamed(t, m, name)), grants)
		})
	}
}

// userNamed returns the test user with a name from an audience, and creates it if necessary.
func userNamed(t *testing.T, m *secured.Mesh, name string) secured.User {
	t.Helper()
	switch role, restricted := strings.CutSuffix(name, "-a"); {
	case name == m.Admin.Name:
		return m.Admin
	case name == m.Service.Name:
		return m.Service
	case restricted:
		r := only("a")
		r.Topics = []string{"a.a"}
		return m.AddUser(t, name, wire.Role(role), r)
	default:
		return m.AddUser(t, name, wire.Role(role), wire.Restrictions{})
	}
}

// liveSubjects returns the subjects of all subscriptions and streams that the server has, in order.
func liveSubjects(t *testing.T, service conn) []string {
	t.Helper()
	subjects := map[string]bool{}
	report := request[struct{ Data server.Connz }](t, service, "$SYS.REQ.ACCOUNT.PING.CONNZ", server.ConnzOptions{Subscriptions: true})
	for _, c := range report.Data.Conns {
		for _, subject := range c.Subs {
			subjects[subject] = true
		}
	}
	js, err := jetstream.New(service.Conn)
	check(t, err)
	streams := js.ListStreams(meshtest.Context(t))
	for stream := range streams.Info() {
		for _, subject := range stream.Config.Subjects {
			subjects[subject] = true
		}
	}
	check(t, streams.Err())
	return slices.Sorted(maps.Keys(subjects))
}

// within returns the subjects that a pattern covers.
func within(subjects []string, pattern string) []string {
	return slices.DeleteFunc(slices.Clone(subjects), func(subject string) bool { return !server.SubjectMatchesFilter(subject, pattern) })
}

// inForm returns a user's form of a plain subject.
func inForm(user, subject string) string {
	return "wb.v1.user." + user + "." + strings.TrimPrefix(subject, "wb.v1.")
}

// checkClassified checks that the tables cover every live subject, and that exactly the endpoints
// for users are served in the users' form.
func checkClassified(t *testing.T, live []string) {
	t.Helper()
	known := slices.Clone(clientSubjects)
	for who, patterns := range endpoints {
		known = append(known, patterns...)
		if who == internal {
			continue
		}
		for _, pattern := range patterns {
			known = append(known, inForm("*", pattern))
			if plain, forUsers := within(live, pattern), within(live, inForm("*", pattern)); len(forUsers) != len(plain) {
				t.Errorf("%s: got %d subjects in the users' form, want %d", pattern, len(forUsers), len(plain))
			}
		}
	}
	for _, subject := range live {
		if !slices.ContainsFunc(known, func(pattern string) bool { return server.SubjectMatchesFilter(subject, pattern) }) {
			t.Errorf("the mesh subscribes to %s: add it to the table endpoints, as internal or with its audience", subject)
		}
	}
}

// expectedGrants expands the tables to the subjects to try. Subjects that differ only in a shard or
// an inbox are represented by the first and the last.
func expectedGrants(t *testing.T, live []string) []grant {
	t.Helper()
	grants := slices.Clone(directSubjects)
	add := func(subject string, own audience) {
		grants = append(grants, grant{subject: subject}, grant{subject: inForm("other", subject)}, grant{subject: inForm("ME", subject), publish: own})
	}
	for _, subject := range closedSubjects {
		add(subject, internal)
	}
	for who, patterns := range endpoints {
		for _, pattern := range patterns {
			subjects := within(live, pattern)
			if len(subjects) == 0 {
				t.Errorf("the mesh does not subscribe to %s: remove it from the table endpoints", pattern)
				continue
			}
			foreign := who
			if slices.Contains(destinations, pattern) {
				foreign = unrestrictedProducers
			}
			if pattern == executionResults {
				foreign = unrestrictedWorkers
			}
			if pattern == executionStatus {
				foreign = "viewer " + unrestrictedProducers
			}
			add(withName(subjects[0], "a"), who)
			add(withName(subjects[len(subjects)-1], "b"), foreign)
		}
	}
	slices.SortFunc(grants, func(a, b grant) int { return strings.Compare(a.subject, b.subject) })
	return slices.Compact(grants)
}

// withName replaces the wildcards of a subject with a name.
func withName(subject, name string) string {
	return strings.NewReplacer("*", name, ">", name+"."+name).Replace(subject)
}

func checkGrants(t *testing.T, c conn, grants []grant) {
	t.Helper()
	for _, g := range grants {
		subject := strings.ReplaceAll(g.subject, "ME.", c.user+".")
		subject = strings.ReplaceAll(subject, "MEx.", c.user+"x.")
		if got, want := c.mayPublish(t, harmless(c, subject)), g.publish.has(c.user); got != want {
			t.Errorf("publish to %s: got permitted %t, want %t", subject, got, want)
		}
		if got, want := c.maySubscribe(t, subject, ""), g.subscribe.has(c.user); got != want {
			t.Errorf("subscribe to %s: got permitted %t, want %t", subject, got, want)
		}
	}
	for _, subject := range closedWildcards {
		subject = strings.ReplaceAll(subject, "ME.", c.user+".")
		for _, group := range []string{"", clientwire.FunctionGroup} {
			if got, want := c.maySubscribe(t, subject, group), internal.has(c.user); got != want {
				t.Errorf("subscribe to %s in group %q: got permitted %t, want %t", subject, group, got, want)
			}
		}
	}
}

// harmless returns a message that has no effect if the server permits it. Services drop a request
// with a reserved reply subject. The service user can also reach storage, so its messages are only
// traced and not delivered.
func harmless(c conn, subject string) *nats.Msg {
	if internal.has(c.user) {
		return &nats.Msg{Subject: subject, Header: nats.Header{server.MsgTraceDest: {"trace"}, server.MsgTraceOnly: {"true"}}}
	}
	return &nats.Msg{Subject: subject, Reply: "wb.reserved"}
}
