//go:build integration

package polyglot_test

import (
	"context"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
	"github.com/waybill-mq/waybill/test/harness/secured"
)

// The options are those that a worker could not add to a queue that already holds a job.
func TestApp_ProducerEnqueuesBeforeAnyWorker(t *testing.T) {
	t.Parallel()
	m := secured.Start(t)
	producer := m.AddUser(t, "web", wire.RoleProducer, wire.Restrictions{}).Auth
	sdk := filepath.Join(filepath.Dir(harness.TypeScript(t, typescriptDriverSource)), "..", "src", "index.js")
	for queue, cmd := range map[string]*exec.Cmd{
		"python": harness.PythonSDK(t, "-c", `import waybill
waybill.App("shop").job(name="python", group_field="id", max_priority=5)(lambda id: None).enqueue(1)`),
		"typescript": exec.Command("node", "--input-type=module", "-e", `const app = (await import(process.argv[1])).createApp("shop");
await app.job("typescript", { groupField: "id", maxPriority: 5 }, () => {}).enqueue({ id: 1 });
await app.close();`, sdk),
	} {
		cmd.Env = append(cmd.Environ(), "WAYBILL_NATS="+m.NATS(), "NATS_NKEY="+producer.NKey, "NATS_CA="+producer.CA)
		runToEnd(t, cmd)
		report, err := mesh.Request[wire.OptionsReport](t.Context(), m.Connect(t, m.Admin), wire.OpQueueOptions.Subject, wire.OptionsRequest{Queue: "shop." + queue})
		if err != nil {
			t.Fatal(err)
		}
		for option, want := range (object{"group_field": "id", "max_priority": 5.0}) {
			if got := report.Options[option]; got.Value != want || got.Source != "declaration" {
				t.Errorf("%s: got the %s %+v, want the declared value %v", queue, option, got, want)
			}
		}
	}
}

func TestWorker_ActsAsRestrictedUser(t *testing.T) {
	t.Parallel()
	m := secured.Start(t)
	forEachLanguage(t, func(t *testing.T, l *language) {
		own := []string{l.name}
		user := m.AddUser(t, l.name, wire.RoleWorker, wire.Restrictions{Executions: own, Topics: own, Queues: own, Namespaces: own})
		c, err := client.Connect(t.Context(), m.NATS(), client.Auth(m.Admin.Auth))
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close(context.Background())

		d := l.launch(t)
		d.mustFail(protocol.CodeForbidden, "connect", object{"url": m.NATS(), "ca": user.Auth.CA})
		d.must("connect", object{"url": m.NATS(), "nkey": user.Auth.NKey, "ca": user.Auth.CA})
		d.work(l.name, "jobs", quickRetries)
		d.observe(l.name, l.name, nil)
		function := object{"namespace": l.name, "function": "driver::obey"}
		d.must("handle", with(function, object{"ref": "obey"}))

		d.must("publish", object{"to": queue(l.name, "results"), "data": "x"})
		d.mustFail(protocol.CodeForbidden, "publish", object{"to": queue("other", "results"), "data": "x"})
		denied := d.mustFail(protocol.CodeForbidden, "publish", object{"to": with(function, object{"queue": l.name, "namespace": "other"}), "data": "{}"})
		if want := "namespace other in /jobs/" + l.name; !strings.Contains(denied.Error, want) {
			t.Errorf("got the error %q, want it to contain %q", denied.Error, want)
		}
		d.mustFail(protocol.CodeForbidden, "subscribe", object{"ref": "other", "kind": "work", "execution": "other", "route": "jobs", "options": object{}})
		d.mustFail(protocol.CodeForbidden, "call", object{"namespace": "other", "function": "driver::obey", "input": "{}"})
		if e := d.must("call", with(function, object{"input": ok("called")})); e.Output != ok("called") {
			t.Errorf("got the output %s, want %s", e.Output, ok("called"))
		}

		d.must("define", object{"queue": l.name, "options": object{"max_retries": 2, "backoff_ms": 20}})
		d.must("publish", object{"to": with(function, object{"queue": l.name}), "data": instruction{Do: "fail", Name: "job", Times: 1}.String()})
		d.awaitEnd("job", 2)
		publish(t, c, client.Queue(l.name, "jobs"), instruction{Do: "ok", Name: "worked"})
		d.awaitEnd("worked", 1)
		publish(t, c, client.Topic(l.name), instruction{Do: "ok", Name: "observed"})
		d.awaitEnd("observed", 1)
	})
}
