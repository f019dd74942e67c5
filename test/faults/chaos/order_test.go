//go:build integration

package chaos_test

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

const (
	orderGroups   = 5
	orderPerGroup = 60
)

// recordingHandler handles a FIFO queue in the test process and in worker processes. All of them
// append begin and end events to one file, so its lines are in chronological order.
var recordingHandler = harness.RegisterHandler("witnessed", recordDelivery)

func recordDelivery(ctx context.Context, d *client.Delivery) error {
	path, number, _ := strings.Cut(string(d.Data), "|")
	n, err := strconv.Atoi(number)
	if err != nil {
		return err
	}
	run := fmt.Sprintf("%d-%d", os.Getpid(), rand.Uint64())
	if err := appendEvent(path, "begin", run, d.Group, number); err != nil {
		return err
	}
	pause(ctx, time.Duration(rand.IntN(30))*time.Millisecond)
	what := "done"
	if (n+d.Attempt)%3 == 0 {
		what, err = "failed", errScripted
	}
	if ctx.Err() != nil {
		what, err = "cancelled", ctx.Err()
	}
	if writeErr := appendEvent(path, what, run, d.Group, number); writeErr != nil {
		return writeErr
	}
	return err
}

// appendEvent appends a line with a single write.
func appendEvent(path string, words ...string) error {
	f, err := os.OpenFile(path, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer f.Close()
	_, err = f.WriteString(strings.Join(words, " ") + "\n")
	return err
}

// The mesh and the workers are killed while messages fail and are retried. Each group must be
// handled completely, in publish order and one message at a time.
func TestFIFO_KeepsOrderAcrossMeshAndWorkerKills(t *testing.T) {
	t.Parallel()
	kills := 6
	if harness.Soak(t) > 0 {
		kills = 60
	}
	o := &fifoRun{t: t, mesh: harness.Start(t), perGroup: orderPerGroup * max(kills/6, 1)}
	o.run(func() {
		for i := range kills {
			o.progress(1 + harness.Random(t).IntN(30))
			if i%2 == 1 {
				o.mesh.Kill()
			}
			victim := o.killOne()
			if i%2 == 1 {
				o.mesh.Restart()
			}
			o.workers[victim] = o.spawn()
		}
	})
}

// Each of three routers may be killed, or paused until its shards fail over and then resumed with
// stale state. Each group must still be handled in order.
func TestFIFO_KeepsOrderAcrossRouterFailovers(t *testing.T) {
	t.Parallel()
	kills := 4
	if harness.Soak(t) > 0 {
		kills = 60
	}
	m := harness.StartSeparate(t, map[string]int{"router": 3})
	o := &fifoRun{t: t, mesh: m.Mesh, perGroup: orderPerGroup * max(kills/6, 1)}
	o.run(func() {
		for i := range kills {
			o.progress(1 + harness.Random(t).IntN(30))
			router := m.Instance("router-" + strconv.Itoa(1+harness.Random(t).IntN(3)))
			if i%3 == 2 {
				router.Pause()
				for shard := range shards { // includes the paused router's shards
					publishUntilStored(t, o.client, client.Queue(probeIn(shard), "r"), nil)
				}
				o.progress(1 + harness.Random(t).IntN(30))
				router.Resume()
				continue
			}
			router.Kill()
			if i%2 == 1 {
				o.workers[o.killOne()] = o.spawn()
			}
			router.Start()
			if i%4 == 3 {
				m.AwaitReady()
			}
		}
	})
}

// fifoRun is the state of one FIFO ordering test.
type fifoRun struct {
	t        *testing.T
	mesh     *harness.Mesh
	perGroup int // messages per group
	client   *client.Client
	path     string
	workers  []*harness.Worker
}

// run publishes and handles all messages while disturb injects faults, and then checks the event
// log.
func (o *fifoRun) run(disturb func()) {
	o.t.Helper()
	o.path = filepath.Join(o.t.TempDir(), "witnesses")
	o.client = o.mesh.Connect()
	if _, err := o.client.Work(o.t.Context(), "ordered", "r", recordDelivery,
		client.FIFO(), client.Concurrency(3), client.MaxRetries(50), client.Backoff(10*time.Millisecond)); err != nil {
		o.t.Fatal(err)
	}
	o.workers = []*harness.Worker{o.spawn(), o.spawn()}
	ctx, stop := context.WithCancel(o.t.Context())
	var publishing sync.WaitGroup
	defer func() { stop(); publishing.Wait() }()
	for g := range orderGroups {
		publishing.Go(func() { o.publish(ctx, strconv.Itoa(g)) })
	}
	disturb()
	publishing.Wait()
	o.mesh.AwaitIdle("ordered", harness.Timeout)
	o.check()
}

// killOne kills a random worker and returns its index.
func (o *fifoRun) killOne() int {
	o.t.Helper()
	victim := harness.Random(o.t).IntN(len(o.workers))
	o.kill(o.workers[victim])
	return victim
}

func (o *fifoRun) spawn() *harness.Worker {
	o.t.Helper()
	w := harness.StartWorker(o.t, harness.WorkerSpec{
		URL: o.mesh.URL, Execution: "ordered", Route: "r", Handler: recordingHandler,
		FIFO: true, Concurrency: 3, MaxRetries: 50, Backoff: 10 * time.Millisecond,
	})
	var reading sync.WaitGroup
	reading.Go(func() {
		for range w.Events {
			continue // discard the event; the event log file has the same information
		}
	})
	o.t.Cleanup(func() { w.Kill(); reading.Wait() })
	return w
}

// kill kills a worker and logs that its deliveries have ended.
func (o *fifoRun) kill(w *harness.Worker) {
	o.t.Helper()
	w.Kill()
	if err := appendEvent(o.path, "killed", strconv.Itoa(w.PID())); err != nil {
		o.t.Fatal(err)
	}
}

// publish publishes a group's messages sequentially, retrying each until it is confirmed.
func (o *fifoRun) publish(ctx context.Context, group string) {
	for n := range o.perGroup {
		number := strconv.Itoa(n)
		for ctx.Err() == nil {
			_, err := o.client.Publish(ctx, client.Queue("ordered", "r"), []byte(o.path+"|"+number),
				client.MessageGroup(group), client.DedupID(group+"-"+number))
			if err == nil {
				break
			}
			if code := protocol.CodeOf(err); ctx.Err() == nil && code != protocol.CodeUnavailable && code != protocol.CodeTimeout {
				o.t.Errorf("publish failed: %v", err)
				return
			}
			pause(ctx, retryInterval)
		}
		pause(ctx, time.Duration(harness.Random(o.t).IntN(20))*time.Millisecond)
	}
}

// lines returns the complete lines of the event log.
func (o *fifoRun) lines() []string {
	o.t.Helper()
	data, err := os.ReadFile(o.path)
	if err != nil && !os.IsNotExist(err) {
		o.t.Fatal(err)
	}
	return strings.Split(string(data[:bytes.LastIndexByte(data, '\n')+1]), "\n")
}

// progress returns when n more deliveries have ended or nothing is left to be
// delivered.
func (o *fifoRun) progress(n int) {
	o.t.Helper()
	target := len(o.lines()) + 2*n
	harness.Await(o.t, "deliveries", func() bool {
		lines := o.lines()
		return len(lines) >= target || strings.Count(strings.Join(lines, "\n"), "done ") >= orderGroups*o.perGroup
	})
}

// check replays the event log and reports ordering violations.
func (o *fifoRun) check() {
	o.t.Helper()
	running := map[string]string{} // run id by group
	last, done := map[string]int{}, map[string]bool{}
	for _, line := range o.lines() {
		words := strings.Fields(line)
		switch {
		case len(words) == 2: // a worker was killed, which ends its deliveries
			for group, run := range running {
				if strings.HasPrefix(run, words[1]+"-") {
					delete(running, group)
				}
			}
		case len(words) == 4 && words[0] == "begin":
			group := words[2]
			n, _ := strconv.Atoi(words[3])
			if run := running[group]; run != "" {
				o.t.Errorf("%s: group %s is already in flight in run %s", line, group, run)
			}
			if next := last[group]; n != next && (n != next+1 || !done[group]) {
				o.t.Errorf("%s: out of order after message %d (done: %v)", line, next, done[group])
			}
			if n != last[group] {
				done[group] = false
			}
			running[group], last[group] = words[1], n
		case len(words) == 4:
			delete(running, words[2])
			done[words[2]] = done[words[2]] || words[0] == "done"
		}
	}
	for g := range orderGroups {
		group := strconv.Itoa(g)
		if want := o.perGroup - 1; last[group] != want || !done[group] {
			o.t.Errorf("group %s ended at %d of %d", group, last[group], want)
		}
	}
}
