//go:build integration

package polyglot_test

import (
	"context"
	"os/exec"
	"testing"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness/secured"
)

func TestWorker_ActsAsRestrictedUser(t *testing.T) {
	t.Parallel()
	m := secured.Start(t)
	forEachLanguage(t, func(t *testing.T, l *language) {
		own := []string{l.name}
		user := m.AddUser(t, l.name, protocol.RoleWorker, protocol.Restrictions{Executions: own, Topics: own, Queues: own, Namespaces: own})
		withLogin := language{l.name, func(t *testing.T, program string, args ...string) *exec.Cmd {
			t.Helper()
			cmd := l.command(t, program, args...)
			cmd.Env = append(cmd.Environ(), "NATS_NKEY="+user.Auth.NKey, "NATS_CA="+user.Auth.CA)
			return cmd
		}}
		d := withLogin.start(t, options{NATS: m.NATS(), Execution: l.name, Topic: l.name, Observer: l.name, Window: 5})
		c, err := client.Connect(t.Context(), m.NATS(), client.Auth(m.Admin.Auth))
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close(context.Background())
		for _, step := range []struct {
			instruction
			want protocol.Code
		}{
			{instruction{Do: "publish", Name: "permitted", Execution: l.name, Route: "results"}, ""},
			{instruction{Do: "publish", Name: "denied", Execution: "other", Route: "results"}, protocol.CodeForbidden},
			{instruction{Do: "call", Name: "caller", Execution: l.name}, ""},
			{instruction{Do: "enqueue", Name: "outer", Execution: l.name, Route: l.name}, ""},
		} {
			publish(t, c, client.Queue(l.name, "jobs"), step.instruction)
			if got := d.awaitEnd(step.Name, 1).Code; got != string(step.want) {
				t.Errorf("%s: got code %q, want %q", step.Name, got, step.want)
			}
		}
		d.awaitEnd("inner", 2)
		publish(t, c, client.Topic(l.name), instruction{Do: "ok", Name: "observed"})
		d.awaitEnd("observed", 1)
	})
}
