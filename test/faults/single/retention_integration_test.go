//go:build integration

package single_test

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

// shop echoes the input of its runs and jobs, on a mesh with a storage quota of 8 MiB.
type shop struct {
	*harness.Mesh

	t       *testing.T
	client  *client.Client
	charges atomic.Int64
}

func startShop(t *testing.T) *shop {
	t.Helper()
	s := &shop{Mesh: harness.Start(t, "--config", harness.WriteConfig(t, "limits: {storage_bytes: 24MiB}")), t: t}
	s.client = s.Connect()
	echo := func(_ context.Context, d *client.Delivery) error {
		s.charges.Add(1)
		d.SetResult(d.Data)
		return nil
	}
	_, err := s.client.WorkAll(t.Context(), "shop.charge", echo)
	requireNoError(t, err)
	harness.Work(t, s.client, "jobs", "shop.mail", echo, client.ResultTTL(time.Hour))
	return s
}

// order returns an incompressible payload of 8 KiB.
func order(i int) []byte {
	data := make([]byte, 8<<10)
	_, _ = rand.NewChaCha8([32]byte{byte(i), byte(i >> 8)}).Read(data)
	return data
}

func orderID(i int) string { return fmt.Sprintf("shop-order-%04d", i) }

// run starts the run of an order, and checks its result.
func (s *shop) run(i int) error {
	start := client.Start{Input: []client.Message{{To: client.Queue(orderID(i), "shop.charge"), Data: order(i)}}}
	if _, err := s.client.StartExecution(s.t.Context(), orderID(i), start); err != nil {
		return err
	}
	got, err := s.client.WaitExecutionResult(s.t.Context(), orderID(i))
	if err == nil && !bytes.Equal(got, order(i)) {
		s.t.Errorf("%s: got another result of %d bytes", orderID(i), len(got))
	}
	return err
}

func (s *shop) cli(args ...string) string {
	s.t.Helper()
	r := s.Run(args...)
	if r.Code != 0 {
		s.t.Fatalf("%v: got %+v, want success", args, r)
	}
	return r.Stdout
}

func TestRetention_SurvivesCrashRestoreAndResharding(t *testing.T) {
	t.Parallel()
	const orders = 120 // their payloads are twice what was kept without the history
	s, file := startShop(t), filepath.Join(t.TempDir(), "backup")
	var handles []string
	for i := range orders {
		requireNoError(t, s.run(i))
		handles = append(handles, harness.Publish(t, s.client, client.Queue("jobs", "shop.mail"), string(order(i))).Handle)
	}
	check := func(when string) {
		for i, handle := range handles {
			requireNoError(t, s.run(i))
			if got, err := s.client.WaitResult(t.Context(), handle); err != nil || !bytes.Equal(got, order(i)) {
				t.Fatalf("%s: job %d: got %d bytes and %v, want its payload", when, i, len(got), err)
			}
		}
		var listed []protocol.ExecutionStatus
		requireNoError(t, json.Unmarshal([]byte(s.cli("execution", "ls", "--state", "succeeded", "--json")), &listed))
		if n := s.charges.Load(); n != 2*orders || len(listed) != orders || listed[0].Execution != orderID(0) || !listed[0].CanRerun {
			t.Fatalf("%s: got %d handler calls and %d listed runs, want %d and %d, by id", when, n, len(listed), 2*orders, orders)
		}
	}
	check("at first")
	s.Kill()
	s.Restart()
	check("after a crash")
	for _, shards := range []string{"0", "5", "1"} {
		s.cli("backup", file, "--overwrite")
		s.Kill()
		requireNoError(t, os.RemoveAll(s.Data))
		s.cli("restore", file, "--data", s.Data, "--shards", shards, "--resume")
		s.Restart()
		check("with --shards " + shards)
	}
	if got := s.cli("execution", "ls", "--limit", "1"); !strings.Contains(got, orderID(orders-1)) || strings.Count(got, "\n") != 2 {
		t.Errorf("got %q, want only the newest run", got)
	}
	s.cli("execution", "rerun", orderID(0))
	harness.Await(t, "the rerun is handled", func() bool { return s.charges.Load() == 2*orders+1 })
}

func TestRetention_RefusesNewRunsUntilPruned(t *testing.T) {
	t.Parallel()
	s, n := startShop(t), 0
	err := s.run(0)
	for ; err == nil && n < 2000; err = s.run(n) {
		n++
	}
	if protocol.CodeOf(err) != protocol.CodeQuotaExceeded || !strings.Contains(err.Error(), "waybill execution prune") {
		t.Fatalf("after %d runs: got %v, want QUOTA_EXCEEDED with the command", n, err)
	}
	requireNoError(t, s.run(0))
	harness.Await(t, "the alert's threshold is reached", func() bool { return s.Metric("waybill_history_quota_ratio") > 0.5 })

	request, err := http.NewRequestWithContext(t.Context(), http.MethodPost, s.HTTP+"/api/v1/executions/prune", strings.NewReader(`{"applications":["till"],"older_than_ms":1}`))
	requireNoError(t, err)
	request.Header.Set("Content-Type", "application/json")
	reply, err := http.DefaultClient.Do(request)
	requireNoError(t, err)
	defer reply.Body.Close()
	var pruned map[string]any
	requireNoError(t, json.NewDecoder(reply.Body).Decode(&pruned))
	if pruned["executions"] != 0.0 {
		t.Errorf("another application: got %v, want no executions", pruned)
	}
	if got, want := s.cli("execution", "prune", "--application", "shop", "--older-than", "0s"), fmt.Sprintf("pruned %d executions", n); !strings.Contains(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
	if _, err := s.client.ExecutionStatusWithResult(t.Context(), orderID(0)); protocol.CodeOf(err) != protocol.CodeNotFound {
		t.Errorf("result after the prune: got %v, want NOT_FOUND", err)
	}
	harness.AwaitWithin(t, 5*time.Minute, "the storage is free", func() bool { return s.Metric("waybill_storage_quota_ratio") < 0.1 })
	requireNoError(t, s.run(n))
}
