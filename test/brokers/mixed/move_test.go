//go:build integration

package mixed_test

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"path"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/brokertest/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// countable is a broker whose messages a test counts with the broker's own tools.
type countable struct {
	name, config string
	count        func() int64 // nil for the builtin broker
}

var countableBuiltin = countable{name: "builtin"}

func countableRabbitMQ(t *testing.T) countable {
	t.Helper()
	server := live.SharedRabbitMQ(t)
	address := server.VirtualHost(t)
	return countable{"rabbit", fmt.Sprintf("name: rabbitmq, config: {amqp_url: %q}", address), func() (n int64) {
		var queues []struct{ Messages int64 }
		server.Admin(t, http.MethodGet, "/api/queues/"+path.Base(address), nil, &queues)
		for _, q := range queues {
			n += q.Messages
		}
		return n
	}}
}

func countableArtemis(t *testing.T) countable {
	t.Helper()
	server := sharedArtemis(t)
	return countable{"stomp", fmt.Sprintf("name: artemis, config: {url: %q}", server.URL()), func() (n int64) {
		for name := range server.Queues(t) {
			if strings.Contains(name, movedExecution) {
				n += server.Depth(t, name)
			}
		}
		return n
	}}
}

func countablePulsar(t *testing.T) countable {
	t.Helper()
	server := live.SharedPulsar(t)
	namespace := server.Namespace(t)
	config := fmt.Sprintf("name: pulsar, config: {url: %q, admin_url: %q, tenant: %s, namespace: %s}", server.URL(), server.AdminURL(), live.Tenant, namespace)
	return countable{"far", config, func() int64 {
		n, err := server.MessageCount(namespace)
		if err != nil {
			t.Fatal(err)
		}
		return n
	}}
}

func TestMove_BuiltinToRabbitMQ(t *testing.T) {
	t.Parallel()
	checkMove(t, countableBuiltin, countableRabbitMQ(t))
}

func TestMove_RabbitMQToBuiltin(t *testing.T) {
	t.Parallel()
	checkMove(t, countableRabbitMQ(t), countableBuiltin)
}

func TestMove_ArtemisToPulsar(t *testing.T) {
	t.Parallel()
	to := countablePulsar(t)
	checkMove(t, countableArtemis(t), to)
}

const (
	movedExecution = "leaving"
	movedPattern   = "/queue/" + movedExecution + "/**"
)

// The numbers of messages in the queues of checkMove.
const (
	movedReady   = 30 // also the backlog of each of the routes "fifo" and "busy"
	movedNewer   = 6  // published to "busy" after the route has changed
	movedDelayed = 4
	movedHeld    = 3 // one FIFO group whose first message is in backoff
	movedDead    = 10
)

// moveHistory is the clients' record of the messages of a move.
type moveHistory struct {
	t *testing.T
	c *client.Client

	mu        sync.Mutex
	published map[string][]string // message ids, by route and group
	handled   map[string][]string
	attempts  map[string]int // of the successful delivery, by message id
}

// publish publishes n messages, which are spread over the given number of groups.
func (h *moveHistory) publish(route string, n, groups int) {
	h.t.Helper()
	for i := range n {
		group := route + strconv.Itoa(i%groups)
		id := publish(h.t, h.c, client.Queue(movedExecution, route), group, client.MessageGroup(group)).MessageID
		h.mu.Lock()
		h.published[group] = append(h.published[group], id)
		h.mu.Unlock()
	}
}

func (h *moveHistory) handle(_ context.Context, d *client.Delivery) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.handled[string(d.Data)], h.attempts[d.ID] = append(h.handled[string(d.Data)], d.ID), d.Attempt
	return nil
}

// verify waits until every message was handled, and checks the order of the FIFO groups and the attempts. A kill may
// repeat a message, but not after its successor.
func (h *moveHistory) verify() {
	h.t.Helper()
	harness.Await(h.t, "every published message to be handled", func() bool {
		h.mu.Lock()
		defer h.mu.Unlock()
		for _, ids := range h.published {
			if slices.ContainsFunc(ids, func(id string) bool { return h.attempts[id] == 0 }) {
				return false
			}
		}
		return true
	})
	h.mu.Lock()
	defer h.mu.Unlock()
	for group, ids := range h.published {
		route := strings.TrimRight(group, "0123456789")
		if got := slices.Compact(h.handled[group]); slices.Contains([]string{"fifo", "busy", "held"}, route) && !slices.Equal(got, ids) {
			h.t.Errorf("group %s: got the order %v, want %v", group, got, ids)
		}
		for i, id := range ids {
			want := 1
			if route == "delayed" || route == "held" && i == 0 {
				want = 2
			}
			if h.attempts[id] != want {
				h.t.Errorf("message %d of %s: got attempt %d, want %d", i, group, h.attempts[id], want)
			}
		}
	}
}

// fill creates the backlog. The workers of "ready", "fifo" and "busy" stay connected to paused queues. The
// returned function disconnects the others.
func (h *moveHistory) fill(m *harness.Mesh) (stopFailing func()) {
	t, failing := h.t, m.Connect()
	t.Helper()
	fail := func(context.Context, *client.Delivery) error { return errFails }
	harness.Work(t, h.c, movedExecution, "ready", h.handle)
	for _, route := range []string{"ready", "fifo", "busy"} {
		if route != "ready" {
			harness.Work(t, h.c, movedExecution, route, h.handle, client.FIFO())
		}
		wantOutput(t, m.Run("queue", "pause", movedExecution+"/"+route), 0, "")
		h.publish(route, movedReady, 3)
	}
	harness.Work(t, failing, movedExecution, "delayed", fail, client.Backoff(time.Hour))
	harness.Work(t, failing, movedExecution, "held", fail, client.Backoff(time.Hour), client.FIFO())
	harness.Work(t, failing, movedExecution, "dead", fail, client.MaxRetries(1))
	h.publish("delayed", movedDelayed, 1)
	h.publish("held", movedHeld, 1)
	h.publish("dead", movedDead, 1)
	m.AwaitDead(movedExecution, "dead", movedDead)
	return func() {
		if err := failing.Close(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
}

// awaitDueTimes waits until the delayed messages of the routes "delayed" and "held" are listed, and describes them.
func awaitDueTimes(t *testing.T, m *harness.Mesh) (all []string) {
	t.Helper()
	harness.Await(t, "the delayed messages", func() bool {
		var page wire.DelayedPage
		if r := m.Run("message", "delayed", "ls", "--json"); r.Code != 0 || json.Unmarshal([]byte(r.Stdout), &page) != nil {
			return false
		}
		all = nil
		for _, d := range page.Messages {
			all = append(all, d.MessageID+" "+d.Due.UTC().Format(time.RFC3339Nano))
		}
		slices.Sort(all)
		all = slices.Compact(all)
		return len(all) == movedDelayed+1
	})
	return all
}

func describeDeadLetters(m *harness.Mesh) (all []string) {
	for _, d := range m.DeadLetters("/queue/" + movedExecution + "/dead") {
		all = append(all, fmt.Sprint(d.MessageID, d.Attempts, d.Reason, d.Error, d.LastFailure.UTC()))
	}
	slices.Sort(all)
	return slices.Compact(all)
}

func startMove(t *testing.T, m *harness.Mesh, args ...string) (task wire.Task) {
	t.Helper()
	r := m.Run(append([]string{"broker", "move", "--json"}, args...)...)
	if err := json.Unmarshal([]byte(r.Stdout), &task); err != nil || r.Code != 0 {
		t.Fatalf("broker move %v: got %+v, want a task", args, r)
	}
	return task
}

// checkMove moves ready, delayed, dead and FIFO messages, and kills the mesh twice meanwhile.
func checkMove(t *testing.T, from, to countable) {
	t.Helper()
	configure := func(at countable) string {
		var brokers []string
		for _, b := range []countable{from, to} {
			state := "active"
			if b.name == from.name && at.name != from.name {
				state = "draining"
			}
			if b.config != "" {
				brokers = append(brokers, fmt.Sprintf("  %s: {state: %s, %s}\n", b.name, state, b.config))
			}
		}
		return fmt.Sprintf("adapter: {name: builtin}\nbrokers:\n%sroutes: [{pattern: %q, broker: %s}]\n", strings.Join(brokers, ""), movedPattern, at.name)
	}
	m := harness.Start(t, "--config", harness.WriteConfig(t, configure(from)))
	h := &moveHistory{t: t, c: m.Connect(), published: map[string][]string{}, handled: map[string][]string{}, attempts: map[string]int{}}
	stopFailing := h.fill(m)
	due, dead := awaitDueTimes(t, m), describeDeadLetters(m)
	stopFailing()
	harness.Work(t, h.c, movedExecution, "held", h.handle, client.FIFO())
	wantOutput(t, m.Run("broker", "move", movedPattern, "--to", to.name), 3, fmt.Sprintf("{pattern: %q, broker: %s}", movedPattern, to.name))
	m.Apply(configure(to))
	h.publish("busy", movedNewer, 3)
	m.Balanced() // commits the counters, which a kill could otherwise lose

	total, kept := int64(3*movedReady+movedHeld+movedDead), int64(movedReady) // "busy" has newer messages on the target
	if from.count != nil {
		total, kept = total+movedDelayed, kept+movedDelayed
	}
	harness.Await(t, "a dry run that counts every message", func() bool { return startMove(t, m, movedPattern, "--to", to.name, "--dry-run").Total == total })
	task := startMove(t, m, movedPattern, "--to", to.name, "--rate", "10", "--detach")
	for _, done := range []int64{15, 45} {
		task = m.AwaitTask(task.ID, func(now wire.Task) bool { return now.Done >= done || now.State != wire.TaskRunning })
		if done == 15 && task.State != wire.TaskRunning {
			t.Fatalf("got %+v before the first kill, want a running task", task)
		}
		m.Kill()
		m.Restart()
		t.Logf("killed the mesh after %d messages", task.Done)
	}
	m.Run("task", "resume", task.ID, "--rate", "10000") // fails if the task has already ended
	task = m.AwaitTask(task.ID, func(now wire.Task) bool { return now.State != wire.TaskRunning })
	if task.State != wire.TaskCompleted || to.count == nil && task.Kept != 0 || to.count != nil && task.Kept < movedReady {
		t.Fatalf("got %+v, want a completed task that keeps messages in the mesh only for a remote target", task)
	}
	if from.count != nil {
		harness.Await(t, "the source to be empty", func() bool { return from.count() == 0 })
	}
	if to.count != nil {
		harness.Await(t, "the target to hold the messages", func() bool { return to.count() >= total-kept+movedNewer })
	}
	if from.count == nil {
		if left := startMove(t, m, movedPattern, "--to", to.name, "--dry-run").Total; left != kept {
			t.Errorf("got %d messages in the mesh's ledgers, want %d", left, kept)
		}
	} else {
		harness.Await(t, "the source to be retired", func() bool { return m.Run("broker", "retire", from.name).Code == 0 })
	}

	if got := awaitDueTimes(t, m); !slices.Equal(got, due) {
		t.Errorf("got the due times %v, want %v", got, due)
	}
	if got := describeDeadLetters(m); !slices.Equal(got, dead) {
		t.Errorf("got the dead letters %v, want %v", got, dead)
	}
	harness.Work(t, h.c, movedExecution, "delayed", h.handle)
	harness.Work(t, h.c, movedExecution, "dead", h.handle)
	wantOutput(t, m.Run("queue", "resume", "--execution", movedExecution), 0, "")
	wantOutput(t, m.Run("message", "delayed", "release", "--execution", movedExecution), 0, "")
	wantOutput(t, m.Run("dlq", "redrive", "--execution", movedExecution), 0, "")
	h.verify()
	m.AwaitIdle(movedExecution, harness.Timeout)
	m.Balanced()
}

// FIFO queues move to the builtin broker and straight back, while a worker handles one of them and all receive
// publishes. The first move is cancelled midway.
func TestMove_KeepsOrderWithWorkersAndCancel(t *testing.T) {
	t.Parallel()
	rabbit := kinds[1].start(t)
	at := func(broker string) string {
		return fmt.Sprintf("adapter: {name: builtin}\nbrokers:\n  rabbit: %s\nroutes: [{pattern: /**, broker: %s}]\n", rabbit, broker)
	}
	m := harness.Start(t, "--config", harness.WriteConfig(t, at("rabbit")))
	c, fullSpeed := m.Connect(), make(chan struct{})
	idle, flows, seen := &sequence{to: client.Queue("led", "idle")}, &sequence{to: client.Queue("led", "flows")}, &sequence{to: client.Topic("led.seen")}
	all := []*sequence{idle, flows, seen}
	publishMore := func(broker string, n int) {
		t.Helper()
		for _, s := range all {
			s.publishMore(t, c, broker, n)
		}
	}
	moveAPart := func(to string) (id string) {
		t.Helper()
		id = startMove(t, m, "/**", "--to", to, "--rate", "30", "--detach").ID
		m.AwaitTask(id, func(now wire.Task) bool { return now.Done >= 10 || now.State != wire.TaskRunning })
		return id
	}
	registerOfflineObserver(t, m, seen)
	publishMore("rabbit", 40)
	m.Apply(at("builtin"))
	publishMore("builtin", 3)
	harness.Work(t, c, "led", "flows", func(ctx context.Context, d *client.Delivery) error {
		select {
		case <-time.After(200 * time.Millisecond): // leaves a backlog for the moves
		case <-fullSpeed:
		}
		return flows.handle(ctx, d)
	}, client.FIFO())
	m.Run("task", "cancel", moveAPart("builtin")) // fails if the task has already ended
	publishMore("builtin", 3)
	startMove(t, m, "/**", "--to", "builtin")
	m.Apply(at("rabbit"))
	id := moveAPart("rabbit")
	publishMore("rabbit", 3)
	m.Run("task", "resume", id, "--rate", "10000")
	if task := m.AwaitTask(id, func(now wire.Task) bool { return now.State != wire.TaskRunning }); task.State != wire.TaskCompleted {
		t.Fatalf("got %+v, want a completed task", task)
	}

	close(fullSpeed)
	harness.Work(t, c, "led", "idle", idle.handle, client.FIFO())
	observe(t, c, "led.seen", seen.handle, client.ObserverID("eye"), client.FIFO())
	for _, s := range all {
		s.finish(t)
	}
	m.AwaitIdle("led", harness.Timeout)
	m.Balanced()
}

// On the target, the blocked messages would fill the prefetch window and hide the redriven dead letter.
func TestMove_KeepsBlockedGroupBehindItsDeadLetter(t *testing.T) {
	t.Parallel()
	const successors = 600
	brokers := "adapter: {name: builtin}\nbrokers:\n  rabbit: " + kinds[1].start(t) + "\n"
	m := harness.Start(t, "--config", harness.WriteConfig(t, brokers))
	c, to := m.Connect(), client.Queue("blocked", "r")
	deliveries, _ := harness.WorkManually(t, c, "blocked", "r", client.FIFO(), client.OnDeadLetter(protocol.DeadLetterBlock))
	publish(t, c, to, "first")
	harness.Receive(t, "the first message", deliveries).End <- client.Reject(errFails)
	for range successors {
		publish(t, c, to, "successor")
	}
	harness.Await(t, "the dead letter", func() bool { return m.Queue("blocked", "r").Dead == 1 })
	m.Apply(brokers + "routes: [{pattern: /**, broker: rabbit}]\n")
	task := startMove(t, m, "/**", "--to", "rabbit")
	harness.Await(t, "the redrive", func() bool {
		n, _ := m.Redrive(wire.DLQOpRequest{Queue: "/queue/blocked/r"})
		return n == 1
	})
	if d := harness.Receive(t, "a delivery", deliveries); string(d.Data) != "first" || task.Kept != successors {
		t.Errorf("got the message %q after %d were kept, want the redriven one after %d", d.Data, task.Kept, successors)
	}
}
