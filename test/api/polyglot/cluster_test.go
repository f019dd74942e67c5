//go:build integration

package polyglot_test

import (
	"slices"
	"testing"

	"github.com/waybill-mq/waybill/test/harness"
)

// nodeKillRun is the part of one SDK in TestCluster_NodeKillLosesNothing.
type nodeKillRun struct {
	*driver

	execution string
	singles   map[string]int // sequence numbers of the publish commands, by message name
	batch     int            // sequence number of the publish_many command
	ordered   []string       // names of the batch's messages
}

// All drivers know only the address of the node that is killed. Each has a running handler and
// unanswered publishes at that moment. The test is not parallel, because the other tests would take the
// CPU time that the failover needs.
func TestCluster_NodeKillLosesNothing(t *testing.T) {
	cluster := harness.StartNodes(t, harness.NodeOptions{})
	cluster.AwaitReplicated()
	victim := cluster.All[0]
	runs := make([]*nodeKillRun, len(languages))
	for i, l := range languages {
		r := &nodeKillRun{driver: l.start(t, victim.URL, nil), execution: l.name, singles: map[string]int{}}
		r.work(l.name, "singles", nil)
		r.work(l.name, "ordered", object{"type": "fifo"})
		runs[i] = r
	}
	// Starting a driver can install its tools, which takes longer than a handler may run.
	for _, r := range runs {
		r.singles["held"] = r.send("publish", object{"to": queue(r.execution, "singles"), "data": instruction{Do: "hold", Name: "held"}.String()})
		r.awaitStart("held", 1)
	}

	for _, r := range runs {
		var messages []object
		messages, r.ordered = numbered(queue(r.execution, "ordered"), "ordered-", 30)
		r.batch = r.send("publish_many", object{"messages": messages})
		r.publishSingles("before-")
	}
	victim.Freeze()
	for _, r := range runs {
		r.publishSingles("frozen-")
		r.release("held") // its reply shows that the driver has read the publish commands
	}
	victim.Kill()
	for _, r := range runs {
		r.publishSingles("after-")
	}

	for _, r := range runs {
		r.check(cluster.Mesh)
	}
}

func (r *nodeKillRun) publishSingles(prefix string) {
	messages, names := numbered(queue(r.execution, "singles"), prefix, 10)
	for i, message := range messages {
		r.singles[names[i]] = r.send("publish", message)
	}
}

// check verifies that every publish succeeded, was stored once and was handled.
func (r *nodeKillRun) check(m *harness.Mesh) {
	r.t.Helper()
	results := map[string]event{}
	for name, seq := range r.singles {
		results[name] = r.reply(seq)
	}
	for i, result := range r.reply(r.batch).Results {
		results[r.ordered[i]] = result
	}
	for name, result := range results {
		if result.MessageID == "" {
			r.t.Fatalf("%s: publishing %s: got %s, want a receipt", r.execution, name, result)
		}
		r.await("the end of "+name+" in "+r.execution, func(e event) bool { return e.Event == "end" && e.Name == name })
	}
	m.AwaitIdle(r.execution, harness.Timeout)
	for _, e := range r.events() {
		if e.Event == "start" && e.ID != results[e.Name].MessageID {
			r.t.Errorf("%s: got a second copy %s of %s, want only %s", r.execution, e.ID, e.Name, results[e.Name].MessageID)
		}
	}
	if got := r.firstStarts("ordered"); !slices.Equal(got, r.ordered) {
		r.t.Errorf("%s: got the order %v, want %v", r.execution, got, r.ordered)
	}
}
