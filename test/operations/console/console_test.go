//go:build integration

package console_test

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/signal"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/cmd/waybill/up"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
	"github.com/waybill-mq/waybill/test/harness/repo"
	"github.com/waybill-mq/waybill/test/harness/secured"
)

var serve = flag.Bool("serve", false, "make TestPages serve its mesh for up to an hour, with the console's files read from disk")

func TestDrill_RecoversFromIncident(t *testing.T) {
	m := startMesh(t)
	s := startIncident(t, m.NATS())
	browse(t, "drill.mjs", m.HTTP())
	if got, want := harness.Receive(t, "the edited order", s.invoiced), orderJSON(842, "EUR"); !bytes.Equal(got, want) {
		t.Errorf("the worker got the edited payload %s, want %s", got, want)
	}
}

func TestPages_AreAccessibleInBothThemesAndFitPhones(t *testing.T) {
	m := startMesh(t)
	s := startIncident(t, m.NATS())
	if *serve {
		serveFromDisk(t, m.HTTP(), s)
		return
	}
	browse(t, "pages.mjs", m.HTTP())
}

// serveFromDisk proxies the gateway until Ctrl-C, but serves the console's files from the working tree.
func serveFromDisk(t *testing.T, gateway string, s *shop) {
	t.Helper()
	target, err := url.Parse(gateway)
	must(t, err)
	proxy := httputil.NewSingleHostReverseProxy(target)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		name, isAsset := strings.CutPrefix(r.URL.Path, "/console/")
		if !isAsset || name == "session" {
			proxy.ServeHTTP(w, r)
			return
		}
		w.Header().Set("Cache-Control", "no-store")
		http.ServeFileFS(w, r, os.DirFS(repo.Path("services/gateway/internal/console/assets")), name)
	}))
	defer server.Close()
	t.Logf("open %s/", server.URL)
	interrupted, stop := signal.NotifyContext(t.Context(), os.Interrupt)
	defer stop()
	ctx, cancel := context.WithTimeout(interrupted, time.Hour)
	defer cancel()
	s.sendTraffic(ctx)
}

func TestHostileMessages_DisplayHarmlessly(t *testing.T) {
	const markup = `<script>window.pwned=1</script><img src="https://evil.example/x" onerror="window.pwned=1">`
	m := startMesh(t)
	c := harness.Connect(t, m.NATS(), client.Name("hostile"))
	_, err := c.Work(t.Context(), "hostile", "dead", func(context.Context, *client.Delivery) error {
		return client.Reject(errors.New(markup + "\u202e\x1b[2J"))
	})
	must(t, err)
	// The order matters: the large message has a page of ready messages to itself.
	payloads := []struct{ name, data string }{
		{"MARKUP", markup},
		{"LARGE", `{"blob":"` + strings.Repeat("x", protocol.DefaultMaxPayload-len(`{"blob":""}`)) + `"}`},
		{"BINARY", "\xff\xfe\x00caf\xc3"},
		{"NESTED", strings.Repeat("[", 3000) + strings.Repeat("]", 3000)},
	}
	var env []string
	for _, p := range payloads {
		receipt, err := c.Publish(t.Context(), client.Queue("hostile", "dead"), []byte(p.data), client.Header("x-markup", markup), client.Header("x-binary", "caf\xc3"))
		must(t, err)
		env = append(env, p.name+"_ID="+receipt.MessageID)
		_, err = c.Publish(t.Context(), client.Queue("hostile", "ready"), []byte(p.data))
		must(t, err)
	}
	awaitDeadLetters(t, m.NATS(), len(payloads))
	browse(t, "hostile.mjs", m.HTTP(), append(env, "MARKUP="+markup)...)
}

func TestLogin_GrantsOnlyTheUsersRole(t *testing.T) {
	m := secured.Start(t, func(o *up.Options) { o.Shards = 2 })
	viewer := m.AddUser(t, "vera", wire.RoleViewer, wire.Restrictions{})
	operator := m.AddUser(t, "otto", wire.RoleOperator, wire.Restrictions{})
	_, err := harness.Connect(t, m.NATS(), client.Auth(operator.Auth)).Publish(t.Context(), charges, []byte("{}"))
	must(t, err)
	browse(t, "login.mjs", m.HTTP(), "VIEWER_TOKEN="+viewer.Token, "OPERATOR_TOKEN="+operator.Token)
}

func TestRestrictedOperator_SeesOnlyItsApplication(t *testing.T) {
	m := secured.Start(t, func(o *up.Options) { o.Shards = 2 })
	team := m.AddUser(t, "shop-ops", wire.RoleOperator, wire.Restrictions{Applications: []string{"shop"}})
	c := harness.Connect(t, m.NATS(), client.Auth(m.Admin.Auth))
	for run, route := range map[string]string{"shop-daily": "shop.parse", "shop-weekly": "shop.parse", "billing-daily": "billing.parse"} {
		_, err := c.Work(t.Context(), run, route, func(context.Context, *client.Delivery) error { return client.Reject(errors.New("failure in " + route)) })
		must(t, err)
		_, err = c.StartExecution(t.Context(), run, client.Start{Input: []client.Message{{To: client.Queue(run, route), Data: []byte("{}")}}})
		must(t, err)
		_, _ = c.WaitExecution(t.Context(), run) // it fails
	}
	browse(t, "team.mjs", m.HTTP(), "TEAM_TOKEN="+team.Token, "ADMIN_TOKEN="+m.Admin.Token)
}

func TestQueuePage_FindsAndCancelsHungJob(t *testing.T) {
	m := startMesh(t)
	c := harness.Connect(t, m.NATS(), client.Name("billing-1"))
	_, err := c.Define(t.Context(), "billing", client.MaxRetries(1), client.ResultTTL(time.Hour))
	must(t, err)
	started, causes := make(chan struct{}, 3), make(chan error, 3)
	for name, handler := range map[string]func(context.Context, []byte) ([]byte, error){
		"export": func(ctx context.Context, _ []byte) ([]byte, error) {
			if err := client.JobFromContext(ctx).SetProgress(map[string]int{"rows": 120}); err != nil {
				return nil, err
			}
			started <- struct{}{}
			<-ctx.Done()
			causes <- context.Cause(ctx)
			return nil, ctx.Err()
		},
		"charge": func(context.Context, []byte) ([]byte, error) { panic("no card") },
		"notify": func(context.Context, []byte) ([]byte, error) { return []byte(`{"sent":true}`), nil },
	} {
		_, err = c.Handle(t.Context(), "default", name, handler, client.Concurrency(3))
		must(t, err)
	}
	enqueue := func(n int, function string, options ...client.PublishOption) {
		for i := range n {
			_, err := c.Publish(t.Context(), client.Job("billing", "default", function), orderJSON(i, "EUR"), options...)
			must(t, err)
		}
	}
	enqueue(3, "export")
	enqueue(12, "archive") // has no worker
	enqueue(1, "audit")
	enqueue(2, "notify", client.Delay(time.Hour))
	enqueue(1, "charge")
	for range 3 {
		harness.Receive(t, "a hung job", started)
	}
	awaitDeadLetters(t, m.NATS(), 1)
	finished := harness.Publish(t, c, client.Job("billing", "default", "notify"), "1").Handle
	_, err = c.WaitResult(t.Context(), finished)
	must(t, err)
	browse(t, "jobs.mjs", m.HTTP(), "HANDLE="+finished)
	if cause := harness.Receive(t, "the cancellation", causes); !errors.Is(cause, client.ErrMessageCancelled) {
		t.Errorf("the handler ended with %v, want ErrMessageCancelled", cause)
	}
}

func TestStates_ExplainEmptyMeshAndFailures(t *testing.T) {
	browse(t, "states.mjs", startMesh(t).HTTP())
}

func TestDocs_WorkUnderContentSecurityPolicy(t *testing.T) {
	browse(t, "docs.mjs", startMesh(t).HTTP())
}
