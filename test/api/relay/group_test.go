//go:build integration

package relay_test

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/harness"
)

// groupRows returns the names of n rows of the group a.
func groupRows(n int) []string {
	names := make([]string, n)
	for i := range names {
		names[i] = fmt.Sprint(i, "@a")
	}
	return names
}

// wantPerGroup is like want, but checks the order only within each group, because the groups of a queue take turns.
func (in inbox) wantPerGroup(t *testing.T, payloads ...string) {
	t.Helper()
	got, want := map[string][]string{}, map[string][]string{}
	add := func(groups map[string][]string, payload string) {
		_, group, _ := strings.Cut(payload, "@")
		groups[group] = append(groups[group], payload)
	}
	for _, payload := range payloads {
		add(want, payload)
		add(got, string(harness.Receive(t, payload, in).Data))
	}
	if !maps.EqualFunc(got, want, slices.Equal) {
		t.Fatalf("got the messages %q, want %q", got, want)
	}
}

func TestGroup_StopsAtRefusedRowInsidePipeline(t *testing.T) {
	s, names := newSite(t), groupRows(100)
	in := s.work("r")
	s.insert("/queue/e/r", names...)
	s.insert("/queue/e/r", "1@b", "2@b")
	s.exec(`UPDATE waybill_outbox SET headers = '{"Waybill-Priority": 256}' WHERE payload = '60@a'`)
	s.exec(`UPDATE waybill_outbox SET dedup_id = 'same' WHERE payload IN ('0@a', '61@a')`) // a duplicate must not restart the group
	s.startRelay()
	in.wantPerGroup(t, slices.Concat(names[:60], []string{"1@b", "2@b"})...)
	s.awaitRows(append([]string{"60@a INVALID_ARGS"}, names[61:]...)...)
	s.exec(`UPDATE waybill_outbox SET headers = '{}', error = NULL`)
	in.want(t, "60@a")
	in.want(t, names[62:]...)
	s.awaitRows()
}

// ownerOf returns the node whose router has a queue.
func (s *site) ownerOf(nodes *harness.Nodes, queue string) *harness.Node {
	s.t.Helper()
	var status wire.ClusterStatus
	err := json.Unmarshal([]byte(s.run("cluster", "status", "--json")), &status)
	shard := shardhost.NewRouterShards(harness.RouterShards).ForQueue(queue)
	for _, i := range status.Instances {
		if slices.Contains(i.Shards, shard) {
			return nodes.Node(i.Instance)
		}
	}
	s.t.Fatalf("no router owns %s (%v)", shard, err)
	return nil
}

func TestGroup_KeepsOrderAndRefusalAcrossFailoverAndRelayCrash(t *testing.T) {
	const rows, refused = 8000, 7950
	nodes := harness.StartNodes(t, harness.NodeOptions{})
	s, names := newSiteOn(t, nodes.Mesh), groupRows(rows)
	s.insert("/queue/e/r", names...)
	s.exec(`UPDATE waybill_outbox SET headers = '{"Waybill-Priority": 256}' WHERE payload = convert_to($1, 'UTF8')`, names[refused])
	// The relay waits at this row, so that the faults happen before the end.
	barrier, err := s.db.Begin(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer barrier.Rollback(t.Context())
	if _, err := barrier.Exec(t.Context(), `SELECT FROM waybill_outbox WHERE id = $1 FOR UPDATE`, refused-100); err != nil {
		t.Fatal(err)
	}
	awaitPast := func(id int) {
		harness.Await(t, "the relay has progressed", func() bool {
			return s.db.QueryRow(t.Context(), `SELECT FROM waybill_outbox HAVING min(id) > $1`, id).Scan() == nil
		})
	}
	relay := s.startRelay()
	awaitPast(1)
	relay.Kill()
	owner := s.ownerOf(nodes, "/queue/e/r")
	s.startRelay()
	awaitPast(rows / 4)
	owner.Kill()
	if err := barrier.Commit(t.Context()); err != nil {
		t.Fatal(err)
	}
	s.awaitRows(append([]string{names[refused] + " INVALID_ARGS"}, names[refused+1:]...)...)
	if got := s.mesh.QueueNamed("/queue/e/r").Ready; got != refused {
		t.Errorf("got %d messages, want %d", got, refused)
	}
	in := make(inbox, rows)
	// Without the queue's limit, the messages since the failover would not wait for those that the new owner has recovered.
	if _, err := s.mesh.Connect().Work(t.Context(), "e", "r", in.handle, client.Concurrency(1), client.QueueConcurrency(1000)); err != nil {
		t.Fatal(err)
	}
	in.want(t, names[:refused]...)
}
