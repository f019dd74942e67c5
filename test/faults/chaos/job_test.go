//go:build integration

package chaos_test

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/test/harness"
)

// groupedJob is a job payload with a sequence number within its group.
type groupedJob struct {
	Group string `json:"group"`
	N     int    `json:"n"`
}

// orderChecker handles grouped jobs and checks their order and concurrency.
type orderChecker struct {
	t            *testing.T
	concurrency  int
	jobsPerGroup int

	mu      sync.Mutex
	running map[string]bool // groups with a job in flight
	next    map[string]int  // jobs done, by group
	done    int
}

func (c *orderChecker) run(_ context.Context, input []byte) ([]byte, error) {
	var job groupedJob
	if err := json.Unmarshal(input, &job); err != nil {
		c.t.Errorf("invalid job %q: %v", input, err)
		return nil, err
	}
	c.begin(job)
	harness.Wait(c.t, time.Duration(harness.Random(c.t).IntN(3))*time.Millisecond)
	failed := harness.Random(c.t).IntN(10) == 0
	c.end(job, failed)
	if failed {
		return nil, fmt.Errorf("job %d of group %s fails this time", job.N, job.Group)
	}
	return nil, nil
}

func (c *orderChecker) begin(job groupedJob) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.running[job.Group] {
		c.t.Errorf("group %s has two jobs in flight", job.Group)
	}
	c.running[job.Group] = true
	if n := len(c.running); n > c.concurrency {
		c.t.Errorf("%d jobs run at once, more than %d", n, c.concurrency)
	}
	if want := c.next[job.Group]; job.N != want {
		c.t.Errorf("got job %d of group %s, want job %d", job.N, job.Group, want)
	}
}

func (c *orderChecker) end(job groupedJob, failed bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.running, job.Group)
	if failed {
		return
	}
	c.next[job.Group]++
	c.done++
}

// awaitDone waits until n jobs have succeeded.
func (c *orderChecker) awaitDone(n int) {
	c.t.Helper()
	harness.Await(c.t, fmt.Sprintf("%d jobs are done", n), func() bool {
		c.mu.Lock()
		defer c.mu.Unlock()
		return c.done >= n
	})
}

// Jobs in 1,000 groups keep their order while some fail and one of two routers is killed. No group
// may have two jobs in flight, and the queue's concurrency limit must hold.
func TestJobGroups_KeepOrderAcrossRouterKill(t *testing.T) {
	t.Parallel()
	const groups = 1000
	m := harness.StartSeparate(t, map[string]int{"router": 2})
	soak, began := harness.Soak(t), time.Now()
	for round := 0; ; round++ {
		killed := runOrderRound(t, m, fmt.Sprintf("turns-%d", round), groups)
		if t.Failed() || time.Since(began) > soak {
			return
		}
		m.Instance(killed).Start()
		m.AwaitReady()
	}
}

// runOrderRound runs one round and returns the name of the killed router.
func runOrderRound(t *testing.T, m *harness.Separate, queue string, groups int) (killed string) {
	c := &orderChecker{t: t, concurrency: 40, jobsPerGroup: 3, running: map[string]bool{}, next: map[string]int{}}
	clients := []*client.Client{m.Connect(), m.Connect()}
	config := client.Options(protocol.QueueOptions{Type: protocol.TypeFIFO, GroupField: "group", QueueConcurrency: c.concurrency, MaxRetries: 100, BackoffMs: 1})
	if changed, err := clients[0].Define(t.Context(), queue, config); err != nil || !changed {
		t.Fatalf("defining the queue: %v, %v", changed, err)
	}
	for _, one := range clients {
		if _, err := one.Handle(t.Context(), protocol.DefaultNamespace, queue, c.run, client.Concurrency(c.concurrency)); err != nil {
			t.Fatal(err)
		}
	}
	var enqueueing sync.WaitGroup
	defer enqueueing.Wait()
	enqueueing.Go(func() { enqueueAll(t, clients[1], queue, groups, c.jobsPerGroup) })
	c.awaitDone(groups / 4)
	owner := m.OwnerOf(scope.JobsQueue(queue))
	m.Instance(owner).Kill()
	c.awaitDone(groups)
	enqueueing.Wait()
	c.awaitDone(groups * c.jobsPerGroup)
	harness.Await(t, "nothing is left", func() bool {
		q := m.QueueNamed(scope.JobsQueue(queue))
		return q.Ready+q.InFlight+q.Delayed+q.InHandover+q.Dead == 0 && q.Counters[wire.CountAcknowledged] == uint64(groups*c.jobsPerGroup)
	})
	return owner
}

// enqueueAll enqueues the jobs of all groups, retrying each until it is stored.
func enqueueAll(t *testing.T, c *client.Client, queue string, groups, each int) {
	const atOnce = 50
	turns := make(chan int)
	var working sync.WaitGroup
	for range atOnce {
		working.Go(func() {
			for group := range turns {
				for n := range each {
					enqueueOne(t, c, queue, groupedJob{Group: fmt.Sprintf("g-%d", group), N: n})
				}
			}
		})
	}
	for group := range groups {
		turns <- group
	}
	close(turns)
	working.Wait()
}

func enqueueOne(t *testing.T, c *client.Client, queue string, job groupedJob) {
	data, err := json.Marshal(job)
	if err != nil {
		t.Error(err)
		return
	}
	id := fmt.Sprintf("%s-%d", job.Group, job.N)
	harness.Await(t, "a job is stored", func() bool {
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		_, err := c.Enqueue(ctx, queue, queue, data, client.DedupID(id))
		if err != nil && protocol.CodeOf(err) != protocol.CodeUnavailable && protocol.CodeOf(err) != protocol.CodeTimeout {
			t.Errorf("enqueueing job %s: %v", id, err)
			return true
		}
		return err == nil
	})
}

// A queue definition and the jobs for a function that no worker serves survive a mesh kill. The
// jobs consume no attempts, cause only one worker lookup, and all run when a worker registers.
func TestUnservedJobs_SurviveMeshKill(t *testing.T) {
	t.Parallel()
	const n = 10000
	m := harness.Start(t)
	c := m.Connect()
	if _, err := c.Define(t.Context(), "late", client.QueueConcurrency(100), client.MaxRetries(1)); err != nil {
		t.Fatal(err)
	}
	m.Kill()
	m.Restart()
	jobs := make([]client.Message, n)
	for i := range jobs {
		jobs[i] = client.Message{To: client.Job("late", protocol.DefaultNamespace, "late::run"), Data: fmt.Append(nil, i)}
	}
	enqueued, cancel := context.WithTimeout(t.Context(), harness.Timeout)
	defer cancel()
	for some := range slices.Chunk(jobs, n/20) { // a single batch can time out on a slow machine
		if _, err := c.PublishMany(enqueued, some); err != nil {
			t.Fatal(err)
		}
	}
	serve(t, c, "other::run", 1) // another function's jobs are not blocked
	if _, err := c.Enqueue(t.Context(), "late", "other::run", []byte("1")); err != nil {
		t.Fatal(err)
	}
	harness.Await(t, "the other function's job is done", func() bool {
		return m.QueueNamed(scope.JobsQueue("late")).Counters[wire.CountAcknowledged] == 1
	})
	m.Kill()
	m.Restart()
	q := m.QueueNamed(scope.JobsQueue("late"))
	if q.Ready != n || q.Counters[wire.CountDelivered] != 1 {
		t.Errorf("got %d ready and %d delivered jobs, want %d and 1", q.Ready, q.Counters[wire.CountDelivered], n)
	}
	harness.Await(t, "all jobs to be reported as unserved", func() bool {
		q = m.QueueNamed(scope.JobsQueue("late"))
		return len(q.Unserved) == 1 && q.Unserved[0].Jobs == n
	})
	if q.Unserved[0].Lookups != 1 {
		t.Errorf("got %d worker lookups, want 1", q.Unserved[0].Lookups)
	}
	serve(t, c, "late::run", n)
	harness.Await(t, "all jobs are done", func() bool {
		return m.QueueNamed(scope.JobsQueue("late")).Counters[wire.CountAcknowledged] == n+1
	})
	q = m.QueueNamed(scope.JobsQueue("late"))
	if q.Counters[wire.CountFailed]+q.Counters[wire.CountWorkerLost]+q.Counters[wire.CountIncomplete] != 0 {
		t.Errorf("jobs consumed attempts: %v", q.Counters)
	}
}

// serve registers a function and checks that each job is at attempt 1.
func serve(t *testing.T, c *client.Client, function string, concurrency int) {
	t.Helper()
	_, err := c.Handle(t.Context(), protocol.DefaultNamespace, function, func(ctx context.Context, input []byte) ([]byte, error) {
		if d := client.JobFromContext(ctx); d == nil || d.Attempt != 1 {
			t.Errorf("job %s is %+v", input, d)
		}
		return nil, nil
	}, client.Concurrency(min(concurrency, 100)))
	if err != nil {
		t.Fatal(err)
	}
}
