//go:build sim

package sim

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/frame"
)

// The routes of tasks.
const (
	splitRoute  = "split"
	expandRoute = "expand"
	sinkRoute   = "sink"
	joinRoute   = "join"
	ratedRoute  = "rated"
)

// level is one step of a fan-out. Each task of the previous level emits Copies tasks.
type level struct {
	Route    string        `json:"r"`
	Copies   int           `json:"c"`
	Duration time.Duration `json:"d,omitempty"` // of each handler
	IsJoined bool          `json:"j,omitempty"` // a message to joinRoute waits for the copies
}

// task is a payload. Tasks always succeed, and are cheap enough for backlogs that the model could not check.
type task struct {
	Name   string  `json:"n"` // unique in the world
	Levels []level `json:"l"` // its own, and those of its descendants
}

func (t task) encode() []byte {
	payload, _ := json.Marshal(t)
	return payload
}

// taskLog runs tasks and records what flow control must limit. It is safe for concurrent use.
type taskLog struct {
	w *world

	mu         sync.Mutex
	executions []string
	runs       []taskRun            // in order of start
	isStarted  map[string]bool      // by the name of each task that was sent
	backlogs   map[[2]string]*gauge // tasks that were sent and have not started, by execution and route
	sentAt     map[string]time.Time // of the latest delivery, by message id
}

type taskRun struct {
	execution, route string
	sent, start      time.Time // sent is zero if another run has the same delivery
	duration         time.Duration
}

type gauge struct{ value, peak int }

func (g *gauge) add(n int) {
	g.value += n
	g.peak = max(g.peak, g.value)
}

func newTaskLog(w *world) *taskLog {
	g := &taskLog{w: w, isStarted: map[string]bool{}, backlogs: map[[2]string]*gauge{}, sentAt: map[string]time.Time{}}
	w.net.locked(func() { w.net.tap = g.recordDeliveries })
	return g
}

var deliveryCommand = regexp.MustCompile(`PUB ` + regexp.QuoteMeta(clientwire.SubjectDeliver) + `\S+ \S+ (\d+)\r\n`)

// recordDeliveries records when a router writes deliveries. Their start times cannot prove a rate, because a stalled
// link releases its deliveries at once.
func (g *taskLog) recordDeliveries(write []byte) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, at := range deliveryCommand.FindAllSubmatchIndex(write, -1) {
		size, _ := strconv.Atoi(string(write[at[2]:at[3]]))
		_, deliveries := frame.Deliveries(write[at[1]:][:size])
		for d, err := range deliveries {
			if err == nil {
				g.sentAt[d.ID.String()] = time.Now()
			}
		}
	}
}

// expand records and returns the payloads of the tasks of levels[0].
func (g *taskLog) expand(execution, parent string, levels ...level) (payloads [][]byte) {
	g.mu.Lock()
	defer g.mu.Unlock()
	queue := [2]string{execution, levels[0].Route}
	if g.backlogs[queue] == nil {
		g.backlogs[queue] = &gauge{}
	}
	for i := range levels[0].Copies {
		t := task{Name: fmt.Sprint(parent, "/", i), Levels: levels}
		if _, isKnown := g.isStarted[t.Name]; !isKnown {
			g.isStarted[t.Name] = false
			g.backlogs[queue].add(1)
		}
		payloads = append(payloads, t.encode())
	}
	return payloads
}

// start starts an execution and returns its id.
func (g *taskLog) start(c *client.Client, levels ...level) string {
	g.mu.Lock()
	execution := fmt.Sprint("tasks-", len(g.executions))
	g.executions = append(g.executions, execution)
	g.mu.Unlock()
	var start client.Start
	for _, payload := range g.expand(execution, execution, levels...) {
		start.Input = append(start.Input, client.Message{To: client.Queue(execution, levels[0].Route), Data: payload})
	}
	err := poll(func() error {
		_, err := c.StartExecution(g.w.Context(), execution, start)
		return err
	})
	if err != nil {
		g.w.Errorf("starting %s: %v", execution, err)
	}
	return execution
}

// handle is the handler of all routes of tasks.
func (g *taskLog) handle(ctx context.Context, d *client.Delivery) error {
	var t task
	if err := json.Unmarshal(d.Data, &t); err != nil {
		return err
	}
	g.recordRun(d, t)
	if !sleep(ctx, t.Levels[0].Duration) {
		return ctx.Err()
	}
	return g.emit(d, t.Name, t.Levels[1:])
}

func (g *taskLog) recordRun(d *client.Delivery, t task) {
	if d.Attempt != 1 {
		g.w.Errorf("got attempt %d of %s, want 1", d.Attempt, t.Name)
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	g.runs = append(g.runs, taskRun{d.Execution, d.Route, g.sentAt[d.ID], time.Now(), t.Levels[0].Duration})
	delete(g.sentAt, d.ID)
	if !g.isStarted[t.Name] {
		g.isStarted[t.Name] = true
		g.backlogs[[2]string{d.Execution, d.Route}].add(-1)
	}
}

func (g *taskLog) emit(d *client.Delivery, parent string, levels []level) error {
	if len(levels) == 0 {
		return nil
	}
	emitCopies := func(to emitter) (err error) {
		for _, payload := range g.expand(d.Execution, parent, levels...) {
			err = errors.Join(err, to.Emit(levels[0].Route, payload))
		}
		return err
	}
	if !levels[0].IsJoined {
		return emitCopies(d)
	}
	held := g.expand(d.Execution, parent+"/join", level{Route: joinRoute, Copies: 1})[0]
	return d.After(joinRoute, held, func(j *client.Join) error { return emitCopies(j) })
}

// wantFinished waits until all executions have succeeded, and checks that each task has run. No start may be pending.
func (g *taskLog) wantFinished(c *client.Client) {
	g.w.Helper()
	for _, execution := range g.executions {
		g.w.await(execution+" to succeed", func() error {
			status, err := c.ExecutionStatus(g.w.Context(), execution)
			if err == nil && status.State != protocol.ExecutionSucceeded {
				return fmt.Errorf("got %+v", status)
			}
			return err
		})
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	for queue, backlog := range g.backlogs {
		if backlog.value != 0 {
			g.w.Errorf("got %d tasks of %v that never ran, want none", backlog.value, queue)
		}
	}
}

func (g *taskLog) runsOf(route string) []taskRun {
	g.mu.Lock()
	defer g.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(g.runs), func(r taskRun) bool { return r.route != route })
}

// peakBacklog returns the largest backlog that a route has had in any execution.
func (g *taskLog) peakBacklog(route string) (peak int) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for queue, backlog := range g.backlogs {
		if queue[1] == route {
			peak = max(peak, backlog.peak)
		}
	}
	return peak
}

// wantRateKept checks the deliveries of ratedRoute that have started, in every period.
func (g *taskLog) wantRateKept(limit protocol.RateLimit) {
	g.w.Helper()
	count, period, _ := limit.Parse()
	all := g.runsOf(ratedRoute)
	runs := slices.DeleteFunc(slices.Clone(all), func(r taskRun) bool { return r.sent.IsZero() })
	if len(runs) < len(all)/2 {
		g.w.Errorf("got %d deliveries on the network, want about %d", len(runs), len(all))
	}
	slices.SortFunc(runs, func(a, b taskRun) int { return a.sent.Compare(b.sent) })
	for i := count; i < len(runs); i++ {
		if from := runs[i-count].sent; runs[i].sent.Sub(from) < period {
			g.w.Errorf("got %d deliveries within %v from %v, want at most %s", count+1, runs[i].sent.Sub(from), from, limit)
			return
		}
	}
}

// busyShare returns the share of the time for which the runs have occupied the slots. It ignores the first and the last
// fifth of the runs, during which the load rises and falls.
func busyShare(runs []taskRun, slots int) float64 {
	runs = runs[len(runs)/5 : len(runs)*4/5]
	var busy time.Duration
	for _, r := range runs[1:] {
		busy += r.duration
	}
	return busy.Seconds() / runs[len(runs)-1].start.Sub(runs[0].start).Seconds() / float64(slots)
}

// limited wraps h, and fails the test if it runs more than limit times at once.
func (w *world) limited(limit int, h client.Handler) client.Handler {
	slots := make(chan struct{}, limit)
	return func(ctx context.Context, d *client.Delivery) error {
		select {
		case slots <- struct{}{}:
			defer func() { <-slots }()
		default:
			w.Errorf("got more than %d handlers at once, the last for %s/%s", limit, d.Execution, d.Route)
		}
		return h(ctx, d)
	}
}
