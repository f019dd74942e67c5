//go:build integration

package cli

import (
	"context"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/cmd/waybill/up"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
)

// operator runs commands on one mesh.
type operator struct {
	t   *testing.T
	url string
}

// questionWriter collects a command's output, and calls asked when that contains a question.
type questionWriter struct {
	strings.Builder

	asked func()
}

func (w *questionWriter) Write(b []byte) (int, error) {
	if strings.Contains(string(b), "[y/N]") {
		w.asked()
	}
	return w.Builder.Write(b)
}

// confirm runs a command on a terminal, and returns its output. It calls meanwhile between the question and the answer.
func (o operator) confirm(command string, meanwhile func()) string {
	o.t.Helper()
	master, tty := openTerminal(o.t)
	defer master.Close()
	defer tty.Close()
	out := &questionWriter{asked: func() {
		meanwhile()
		if _, err := master.WriteString("y\n"); err != nil {
			o.t.Error(err)
		}
	}}
	if code := Run(meshtest.Context(o.t), strings.Fields("--nats "+o.url+" "+command), "v1.2.3", tty, out, out); code != 0 {
		o.t.Fatalf("%s: got the exit code %d and the output %s", command, code, out)
	}
	return out.String()
}

func (o operator) run(command string) string {
	o.t.Helper()
	return o.confirm(command, func() { o.t.Errorf("%s has asked a question", command) })
}

// await repeats a command until its output contains want.
func (o operator) await(command, want string) {
	o.t.Helper()
	meshtest.Eventually(o.t, command+" to print "+want, func() bool { return strings.Contains(o.run(command), want) })
}

func TestConfirm_AffectsOnlyWhatItsQuestionHasCounted(t *testing.T) {
	m, err := up.Start(meshtest.Context(t), up.Options{Data: t.TempDir(), Listen: "127.0.0.1:0", HTTP: "127.0.0.1:0", Shards: 2})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := m.Stop(context.Background()); err != nil {
			t.Error(err)
		}
	})
	const question = "(2 messages)? This cannot be undone."
	for _, c := range []struct {
		add              []string // commands that add one message
		list, field      string   // a command that prints their number, and the text before that
		command, reports string
	}{
		{[]string{"pub queue a step x"}, "queue show a/step --json", `"ready": `, "queue purge a/step", "purged 2 messages"},
		{[]string{"pub queue b step x --delay 1h"}, "message delayed ls b/step --json", `"total": `, "queue purge b/step --delayed", "purged 2 messages"},
		{[]string{"pub queue c step x --delay 1h"}, "message delayed ls c/step --json", `"total": `, "message delayed cancel c/step", "cancelled 2 messages"},
		{[]string{"pub queue d step x", "queue purge d/step --yes"}, "execution show d --json", `"failed": `, "execution skip d --all", "2 skipped items and 3 failed items"},
	} {
		t.Run(c.command, func(t *testing.T) {
			o := operator{t, m.NATS()}
			add := func(n int, total string) {
				for range n {
					for _, command := range c.add {
						o.run(command)
					}
				}
				o.await(c.list, c.field+total)
			}
			add(2, "2")
			if out := o.confirm(c.command, func() { add(3, "5") }); !strings.Contains(out, question) || !strings.Contains(out, c.reports) {
				t.Errorf("got %q, want %q and %q", out, question, c.reports)
			}
			o.await(c.list, c.field+"3")
		})
	}
}
