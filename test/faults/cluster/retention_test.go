//go:build integration

package cluster_test

import (
	"context"
	"fmt"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/natsauth"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestHistory_SurvivesLossOfSecuredNode(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	if r := harness.Current.Run(t, "", "init", "--dir", dir); r.Code != 0 {
		t.Fatalf("init: got %+v, want success", r)
	}
	login := func(user string) natsauth.Options {
		return natsauth.Options{NKey: filepath.Join(dir, user+".nk"), CA: filepath.Join(dir, "ca.pem")}
	}
	nodes := harness.StartNodes(t, harness.NodeOptions{Secured: true, Args: []string{"--config", filepath.Join(dir, "waybill.yaml")}, Configure: func(n *harness.Node) {
		n.Env = append(n.Env, "WAYBILL_LIMITS_STORAGE_BYTES=48MiB") // a shard then moves its runs to disk after about five
	}})
	nodes.LogIn(harness.Logins{Service: login("service"), Admin: login("admin")})
	c := harness.Connect(t, nodes.URL, client.Auth(login("admin")))
	var charges atomic.Int64
	if _, err := c.WorkAll(t.Context(), "shop.charge", func(_ context.Context, d *client.Delivery) error {
		charges.Add(1)
		d.SetResult(d.Data)
		return nil
	}); err != nil {
		t.Fatal(err)
	}
	run := func(orders int) {
		for i := range orders {
			id := fmt.Sprint("shop-order-", i)
			data := strings.Repeat(id, 600)
			if _, err := c.StartExecution(t.Context(), id, client.Start{Input: []client.Message{{To: client.Queue(id, "shop.charge"), Data: []byte(data)}}}); err != nil {
				t.Fatal(err)
			}
			if got, err := c.WaitExecutionResult(t.Context(), id); err != nil || string(got) != data {
				t.Fatalf("%s: got %d bytes and %v, want its input", id, len(got), err)
			}
		}
		if got := charges.Load(); got != int64(orders) {
			t.Fatalf("got %d handler calls, want %d", got, orders)
		}
	}
	run(150)
	harness.Await(t, "the history has a stream", func() bool {
		return strings.Contains(nodes.Run("cluster", "status", "--json").Stdout, "WAYBILL_HISTORY")
	})
	nodes.All[1].Kill()
	nodes.AwaitReady()
	run(300)
	nodes.All[1].Restart()
	nodes.AwaitReady()
	nodes.AwaitReplicated()
	runOK(t, nodes.Mesh, "cluster", "verify")
	wantOutput(t, runOK(t, nodes.Mesh, "execution", "prune", "--older-than", "0s"), "pruned 300 executions")
}
