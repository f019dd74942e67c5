//go:build integration

package cluster_test

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/harness"
)

const agentPayments = 100

// agent asks for an approval before each payment, and takes one turn per message of a chat. The payload of each message
// lists the values that the run has read so far.
type agent struct {
	mu       sync.Mutex
	paid     map[int]bool
	reminded map[int]bool
	finished map[string][]int // by run
}

func approvalName(n int) string { return fmt.Sprint("approval-", n) }

// step handles both runs. Every tenth payment has a short timeout, after which the agent sends a reminder.
func (a *agent) step(ctx context.Context, d *client.Delivery) error {
	var read []int
	if err := json.Unmarshal(d.Data, &read); err != nil {
		return err
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if d.HasResults() && d.ResultCount() == 0 {
		a.reminded[len(read)] = true
	}
	for result, err := range d.Results(ctx) {
		if !d.HasResults() {
			break
		}
		var value int
		if err != nil || json.Unmarshal(result.Data, &value) != nil {
			return fmt.Errorf("reading %q: %w", result.Data, err)
		}
		if d.Execution == "payments" && value == 1 {
			a.paid[len(read)] = true
		}
		read = append(read, value)
	}
	data, _ := json.Marshal(read)
	wait := client.Signal{Name: "message"}
	if d.Execution == "payments" {
		wait.Name = approvalName(len(read))
	}
	switch {
	case len(read) == agentPayments:
		a.finished[d.Execution] = read
		return nil
	case d.Execution == "payments" && len(read)%10 == 3:
		wait.Timeout = 20 * time.Millisecond
	}
	return d.EmitOn(wait, "step", data)
}

func (a *agent) deploy(t *testing.T, c *client.Client) {
	for _, id := range []string{"payments", "chat"} {
		harness.Work(t, c, id, "step", a.step)
	}
}

func TestSignals_ReleaseOneWaitEachAcrossFailovers(t *testing.T) {
	nodes := harness.StartNodes(t, harness.NodeOptions{})
	nodes.AwaitReplicated()
	a, web, worker := &agent{paid: map[int]bool{}, reminded: map[int]bool{}, finished: map[string][]int{}}, nodes.Connect(), nodes.Connect()
	a.deploy(t, worker)
	for _, id := range []string{"payments", "chat"} {
		if _, err := web.Publish(t.Context(), client.Queue(id, "step"), []byte("[]")); err != nil {
			t.Fatal(err)
		}
	}
	// click sends a signal from two approvers, who both click twice.
	click := func(execution, name, id string, value int) (stored int) {
		var (
			mu      sync.Mutex
			senders sync.WaitGroup
		)
		for range 4 {
			senders.Go(func() {
				status, err := web.SendSignal(t.Context(), execution, name, fmt.Append(nil, value), client.SignalOptions{ID: id})
				mu.Lock()
				defer mu.Unlock()
				if err != nil {
					t.Errorf("%s of %s: %v", name, execution, err)
				} else if !status.IsDuplicate {
					stored++
				}
			})
		}
		senders.Wait()
		return stored
	}
	var decisions, messages []int
	for n := range agentPayments {
		var fault sync.WaitGroup
		switch {
		case n%30 == 20:
			fault.Go(nodes.All[n/30].Kill)
		case n%30 == 25:
			nodes.All[n/30].Restart()
			nodes.AwaitReplicated()
		case n == 40:
			next := nodes.Connect()
			a.deploy(t, next)
			fault.Go(func() { _ = worker.Close(t.Context()) })
		case n%10 == 3:
			harness.Await(t, "the reminder", func() bool {
				a.mu.Lock()
				defer a.mu.Unlock()
				return a.reminded[n]
			})
		}
		decisions, messages = append(decisions, min(n%7, 1)), append(messages, n)
		if got := [2]int{click("payments", approvalName(n), "", decisions[n]), click("chat", "message", strconv.Itoa(n), n)}; got != [2]int{1, 1} {
			t.Errorf("step %d: got %v calls that stored the approval and the message, want one each", n, got)
		}
		if late := n / 2; click("payments", approvalName(late), "", decisions[late]) != 0 {
			t.Errorf("step %d: a late approval of payment %d was stored again", n, late)
		}
		fault.Wait()
	}
	for _, id := range []string{"payments", "chat"} {
		if status, err := web.WaitExecution(meshtest.Context(t), id); err != nil || status.Failed > 0 || status.UntakenSignals != nil {
			t.Errorf("%s: got %+v and %v, want a run that has taken all of its signals", id, status, err)
		}
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if !slices.Equal(a.finished["payments"], decisions) || !slices.Equal(a.finished["chat"], messages) {
		t.Errorf("got the values %v, want %v and %v", a.finished, decisions, messages)
	}
	for n, decision := range decisions {
		if a.paid[n] != (decision == 1) {
			t.Errorf("payment %d: got paid=%v after the decision %d", n, a.paid[n], decision)
		}
	}
}
