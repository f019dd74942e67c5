package access

import (
	"slices"
	"testing"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

func TestValidate_RejectsInvalidUsers(t *testing.T) {
	type r = wire.Restrictions
	for name, c := range map[string]struct {
		user wire.User
		want protocol.Code
	}{
		"patterns":                {wire.User{Name: "a-1", Role: worker, Restrictions: r{Executions: []string{"*", "acme-*"}, Topics: []string{"a.*.>"}}}, ""},
		"dot in the name":         {wire.User{Name: "a.b", Role: worker}, protocol.CodeInvalidName},
		"slash in the name":       {wire.User{Name: "a/b", Role: worker}, protocol.CodeInvalidName},
		"newline in the name":     {wire.User{Name: "a\n", Role: worker}, protocol.CodeInvalidName},
		"reserved name":           {wire.User{Name: protocol.LocalUser, Role: worker}, protocol.CodeInvalidName},
		"unknown role":            {wire.User{Name: "a", Role: "root"}, protocol.CodeInvalidArgs},
		"restricted viewer":       {wire.User{Name: "a", Role: viewer, Restrictions: r{Topics: []string{"a"}}}, protocol.CodeInvalidArgs},
		"operator of application": {wire.User{Name: "a", Role: operator, Restrictions: r{Applications: []string{"a"}}}, ""},
		"operator with topic":     {wire.User{Name: "a", Role: operator, Restrictions: r{Applications: []string{"a"}, Topics: []string{"a"}}}, protocol.CodeInvalidArgs},
		"admin of application":    {wire.User{Name: "a", Role: admin, Restrictions: r{Applications: []string{"a"}}}, protocol.CodeInvalidArgs},
		"all applications":        {wire.User{Name: "a", Role: worker, Restrictions: r{Applications: []string{"*"}}}, protocol.CodeInvalidName},
		"application default":     {wire.User{Name: "a", Role: worker, Restrictions: r{Applications: []string{"default"}}}, protocol.CodeInvalidName},
		"queue without namespace": {wire.User{Name: "a", Role: worker, Restrictions: r{Queues: []string{"a"}}}, protocol.CodeInvalidArgs},
		"empty execution":         {wire.User{Name: "a", Role: worker, Restrictions: r{Executions: []string{""}}}, protocol.CodeInvalidName},
		"wildcard execution":      {wire.User{Name: "a", Role: worker, Restrictions: r{Executions: []string{">"}}}, protocol.CodeInvalidName},
		"inner *":                 {wire.User{Name: "a", Role: worker, Restrictions: r{Executions: []string{"a*b*"}}}, protocol.CodeInvalidName},
		"namespace prefix":        {wire.User{Name: "a", Role: worker, Restrictions: r{Namespaces: []string{"a*"}}}, protocol.CodeInvalidName},
		"inner >":                 {wire.User{Name: "a", Role: worker, Restrictions: r{Topics: []string{">.a"}}}, protocol.CodeInvalidName},
		"too many":                {wire.User{Name: "a", Role: worker, Restrictions: r{Topics: slices.Repeat([]string{"a"}, maxRestrictions+1)}}, protocol.CodeInvalidArgs},
	} {
		if err := Validate(&c.user); protocol.CodeOf(err) != c.want {
			t.Errorf("%s: got %v, want code %q", name, err, c.want)
		}
	}
}

func TestMatches_CoversWholeSubject(t *testing.T) {
	for _, c := range []struct {
		pattern, subject string
		want             bool
	}{
		{"a.b", "a.b", true}, {"a.b", "a", false}, {"a", "a.b", false}, {"a.*", "a.b", true}, {"a.*", "a.b.c", false},
		{"a.>", "a.b.c", true}, {"a.>", "a", false}, {"a.>", "a.>", true}, {"a.*", "a.>", false}, {"a.b", "a.*", false},
	} {
		if got := matches(c.pattern, c.subject); got != c.want {
			t.Errorf("matches(%q, %q): got %t, want %t", c.pattern, c.subject, got, c.want)
		}
	}
}

func TestPermits_EmptyListDeniesEveryName(t *testing.T) {
	r := wire.Restrictions{Topics: []string{"a.>"}, Queues: []string{"*"}, Namespaces: []string{"n"}}
	for _, c := range []struct {
		kind Kind
		name string
		want bool
	}{
		{Execution, "n", false}, {Topic, "a.b", true}, {Topic, "ab", false}, {Queue, "x.y", true}, {Namespace, "n", true}, {Namespace, "m", false},
	} {
		if got := Permits(r, c.kind, c.name); got != c.want {
			t.Errorf("%s %s: got %t, want %t", c.kind, c.name, got, c.want)
		}
		if !Permits(wire.Restrictions{}, c.kind, c.name) {
			t.Errorf("%s %s without restrictions: got false, want true", c.kind, c.name)
		}
	}
}

func TestPermissionsOf_FollowRules(t *testing.T) {
	for _, role := range []wire.Role{producer, worker, viewer, operator, admin} {
		p := PermissionsOf(&wire.User{Name: "a", Role: role})
		for _, rule := range Rules() {
			if got, want := p.Publish.Allows(clientwire.UserSubject("a", rule.Subject)), rule.Check(&wire.User{Role: role}) == nil; got != want {
				t.Errorf("%s publishes to %s: got %t, want %t", role, rule.Subject, got, want)
			}
			if p.Publish.Allows(rule.Subject) || p.Publish.Allows(clientwire.UserSubject("b", rule.Subject)) {
				t.Errorf("%s: got access to %s in its plain form or as another user, want none", role, rule.Subject)
			}
		}
		for _, subject := range []string{"_INBOX.x", "_INBOX_b.x", "_REPLY.b.x", "$JS.API.INFO", "$KV.b.k", wire.DeliverSubject("b", "x"), wire.SubjectWorkerChanged} {
			if p.Publish.Allows(subject) || p.Subscribe.Allows(subject) {
				t.Errorf("%s: got access to %s, want none", role, subject)
			}
		}
	}
}

func TestPermissionsOf_ConfineRestrictedUser(t *testing.T) {
	p := PermissionsOf(&wire.User{Name: "a", Role: worker, Restrictions: wire.Restrictions{
		Executions: []string{"e"}, Queues: []string{"q"}, Namespaces: []string{"n"},
	}})
	for subject, want := range map[string]bool{
		"user.a.pub.queue.e.r": true, "user.a.pub.queue.f.r": false, "user.a.shard.1.queue.e.r": true, "user.a.shard.1.queue.f.r": false,
		"user.a.pub.topic.t": false, "user.a.pub.job.n.q": true, "user.a.pub.job.m.q": false, "user.a.pub.job.n.r": false,
		"fn.n.f": true, "fn.m.f": false, "user.a.fn.n." + clientwire.FunctionPublish: false, "fn.n." + clientwire.FunctionPublish: false,
	} {
		if got := p.Publish.Allows(clientwire.Prefix + subject); got != want {
			t.Errorf("publish to %s: got %t, want %t", subject, got, want)
		}
	}
}

func TestPermits_MatchesPrefixOfExecutionsOnly(t *testing.T) {
	r := wire.Restrictions{Executions: []string{"acme-*", "x"}, Topics: []string{"a.*"}}
	for name, want := range map[string]bool{"acme-": true, "acme-1": true, "x": true, "acme": false, "xacme-1": false, "*": false, "": false} {
		if got := Permits(r, Execution, name); got != want {
			t.Errorf("execution %q: got %t, want %t", name, got, want)
		}
	}
	if Permits(r, Topic, "a.b.c") {
		t.Error("got the topic a.b.c permitted by a.*, want only one more token")
	}
}
