//go:build integration

package scale_test

import (
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/waybill-mq/waybill/pkg/app"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/natsauth"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
	"github.com/waybill-mq/waybill/test/harness/repo"
)

// remoteModel is a module that serves examples/agent with a model that calls MODEL_URL.
const remoteModel = `
import os, urllib.request
import model
from agent import app

opener, local = urllib.request.build_opener(urllib.request.ProxyHandler({})), model.reply

def reply(tenant, history):
    opener.open(f"{os.environ['MODEL_URL']}/{tenant}", history[-1].text.encode(), 60).close()
    return local(tenant, history)

model.reply = reply
`

// modelServer counts the calls for each message, and the concurrent calls of each tenant.
type modelServer struct {
	t       *testing.T
	mu      sync.Mutex
	calls   map[string]int
	running map[string]int
	peak    int
}

func (m *modelServer) ServeHTTP(_ http.ResponseWriter, r *http.Request) {
	text, _ := io.ReadAll(r.Body) // the test notices a missing call
	m.mu.Lock()
	m.calls[string(text)]++
	m.running[r.URL.Path]++
	m.peak = max(m.peak, m.running[r.URL.Path])
	m.mu.Unlock()
	harness.Wait(m.t, 20*time.Millisecond)
	m.mu.Lock()
	defer m.mu.Unlock()
	m.running[r.URL.Path]--
}

// eachChat calls f for each of n chats, from several goroutines.
func eachChat(t *testing.T, n int, f func(i int) error) {
	t.Helper()
	var g errgroup.Group
	g.SetLimit(32)
	for i := range n {
		g.Go(func() error { return f(i) })
	}
	if err := g.Wait(); err != nil {
		t.Fatal(err)
	}
}

func TestAgent_WaitsThroughRedeploymentAndFailover(t *testing.T) {
	const tenants = 4
	chats, dir := 200, t.TempDir()
	if harness.Soak(t) > 0 {
		chats = 20_000
	}
	nodes, admin := startSecuredNodes(t, dir, "GOMEMLIMIT=716MiB")
	if r := nodes.Run("user", "add", "support", "--role", "worker", "--application", "support", "--dir", dir); r.Code != 0 {
		t.Fatalf("user add: got %+v, want success", r)
	}
	model := &modelServer{t: t, calls: map[string]int{}, running: map[string]int{}}
	server := httptest.NewServer(model)
	t.Cleanup(server.Close)
	must(0, os.WriteFile(filepath.Join(dir, "remote.py"), []byte(remoteModel), 0o600))(t)
	deploy := func() (workers []*harness.Process) {
		for range 2 {
			cmd := harness.PythonSDKWith(t, nil, "-m", "waybill", "worker", "remote:app", "--in-process", "--concurrency=16")
			cmd.Dir = t.TempDir() // the workers share no files
			cmd.Env = append(cmd.Env, "PYTHONPATH="+strings.Join([]string{repo.Path("sdk/python/src"), repo.Path("examples/agent"), dir}, ":"),
				"WAYBILL_NATS="+nodes.URL, "NATS_NKEY="+filepath.Join(dir, "support.nk"), "NATS_CA="+admin.CA, "MODEL_URL="+server.URL)
			workers = append(workers, harness.Program(t, "agent", cmd))
		}
		for _, w := range workers {
			w.AwaitOutput(regexp.MustCompile("worker is ready"))
		}
		return workers
	}
	support := app.New("support")
	support.Address, support.Auth = nodes.URL, &natsauth.Options{NKey: filepath.Join(dir, "support.nk"), CA: admin.CA}
	t.Cleanup(func() { _ = support.Close(t.Context()) }) // the mesh may have stopped
	type arguments struct {
		Tenant string `json:"tenant"`
	}
	greet, runs := app.NewStage[arguments](support, "greet"), make([]*app.Execution[app.NoResult], chats)
	awaitTurns := func(turns int) {
		eachChat(t, chats, func(i int) error {
			for {
				status, err := runs[i].Status(t.Context())
				var state struct {
					Phase string
					Turns int
				}
				switch _ = json.Unmarshal(status.StateValue, &state); { // there is none before the first stage
				case err != nil, status.State != protocol.ExecutionRunning, state.Turns > turns:
					return fmt.Errorf("got %+v, %w, want a chat with %d turns", status, err, turns)
				case state.Phase == "listening" && state.Turns == turns:
					return nil
				}
				harness.Wait(t, 500*time.Millisecond)
			}
		})
	}

	old := deploy()
	eachChat(t, chats, func(i int) (err error) {
		tenant := fmt.Sprint("tenant-", i%tenants)
		runs[i], err = greet.Start(t.Context(), arguments{tenant}, app.Labels{"tenant": tenant})
		return err
	})
	awaitTurns(0)
	deploy()
	for _, w := range old {
		w.Terminate()
		w.Exit(time.Minute)
	}
	nodes.All[1].Kill()
	eachChat(t, chats, func(i int) error {
		_, err := runs[i].SendSignal(t.Context(), "message", fmt.Sprint("message ", i), client.SignalOptions{ID: "1"})
		return err
	})
	awaitTurns(2)

	model.mu.Lock()
	defer model.mu.Unlock()
	if counts := slices.Compact(slices.Sorted(maps.Values(model.calls))); len(model.calls) != chats || !slices.Equal(counts, []int{1}) {
		t.Errorf("got %d messages with %v calls each, want %d with 1", len(model.calls), counts, chats)
	}
	if model.peak != 2 {
		t.Errorf("got a peak of %d calls for a tenant, want 2", model.peak)
	}
}
