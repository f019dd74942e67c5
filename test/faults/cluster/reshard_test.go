//go:build integration

package cluster_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/harness"
)

// One client outlives both restores, and must learn each new shard count.
func TestRestore_ReshardsUnderSurvivingClient(t *testing.T) {
	t.Parallel()
	const executions = 8
	m, file := harness.Start(t), filepath.Join(t.TempDir(), "backup")
	c := m.Connect()
	publish := func(body string) {
		for i := range executions {
			if _, err := c.Publish(t.Context(), client.Queue(fmt.Sprint("run-", i), "route"), []byte(body)); err != nil {
				t.Fatalf("publish %q: %v", body, err)
			}
		}
	}
	publish("first")
	var handles []string
	for i := range executions {
		harness.Work(t, c, fmt.Sprint("run-", i), "echo", func(_ context.Context, d *client.Delivery) error {
			d.SetResult(d.Data)
			return nil
		}, client.ResultTTL(time.Hour))
		handles = append(handles, harness.Publish(t, c, client.Queue(fmt.Sprint("run-", i), "echo"), strconv.Itoa(i)).Handle)
	}
	wantResults := func() {
		for i, handle := range handles {
			if got, err := c.WaitResult(t.Context(), handle); string(got) != strconv.Itoa(i) || err != nil {
				t.Errorf("got the result %q, %v, want %d", got, err, i)
			}
		}
	}
	wantResults()
	createDeadLetters(t, m, "run-0", "dead", 3)
	for _, shards := range []string{"2", "16"} {
		runOK(t, m, "backup", file, "--overwrite")
		m.Kill()
		if err := os.RemoveAll(m.Data); err != nil {
			t.Fatal(err)
		}
		runOK(t, m, "restore", file, "--data", m.Data, "--shards", shards, "--resume")
		m.RestartWith("--shards", shards)
		publish(shards)
		wantResults()
		runOK(t, m, "mesh", "reconcile")
	}
	wantOutput(t, runOK(t, m, "dlq", "redrive", "run-0/dead"), "redrove 3")
	for i := range executions {
		handled := make(chan string, 10)
		harness.Work(t, c, fmt.Sprint("run-", i), "route", func(_ context.Context, d *client.Delivery) error {
			handled <- string(d.Data)
			return nil
		}, client.Concurrency(1), client.FIFO())
		for _, want := range []string{"first", "2", "16"} {
			if got := harness.Receive(t, want, handled); got != want {
				t.Errorf("run-%d: got %q, want %q", i, got, want)
			}
		}
	}
}
