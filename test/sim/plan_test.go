//go:build sim

package sim

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/sim/model"
)

// The routes of a plan.
const (
	mapRoute      = "map"
	reduceRoute   = "reduce"
	orderedRoute  = "ordered"  // FIFO; a dead letter blocks its group
	unservedRoute = "unserved" // has no worker, so its messages expire
)

const (
	planDepth = 5
	planSize  = 30 // the number of steps after which a plan stops branching
	// pipelineRetention outlasts any run of the simulation.
	pipelineRetention = time.Hour
	largeResult       = 200 << 10 // a few of them need several pages
	oversizedResult   = 300 << 10
)

// plan is a random program for a started execution.
type plan struct {
	input     []*step
	final     *step // may be nil
	deadline  time.Duration
	hasEndJob bool
	signals   []plannedSignal
	steps     map[string]*step // by name
}

// plannedSignal is a signal that is sent some time after the start.
type plannedSignal struct {
	name, id, variant string
	after             time.Duration
}

// step is a message of a plan, and the behavior of its handler. Its name is its payload.
type step struct {
	name, route    string
	group, onceKey string
	delay, ttl     time.Duration
	isHeld         bool
	wait           *model.Wait // for which it is held, in place of members
	isPublished    bool        // it is published immediately instead of emitted; its once key makes that idempotent
	replaces       bool        // it replaces a delayed sibling through a unique key

	duration   time.Duration
	lingers    time.Duration // the time for which the handler ignores its cancellation
	failures   int           // failed attempts in each generation
	deaths     int           // generations that end as a dead letter
	cause      cause
	resultSize int // 0 for an empty result

	members  []*step // of its join, if it is held
	children []*step // its handler sends them
}

// cause is the way in which a step becomes a dead letter.
type cause int

const (
	rejection cause = iota
	exhaustion
	oversize
)

// planner generates a plan.
type planner struct {
	*plan

	random    *rand.Rand
	isHealthy bool // no step fails for good
	hasLarge  bool
	isRemote  bool // a remote broker has no unique keys, and its messages expire only if their route has a worker
}

func (l *workload) randomPlan(isHealthy bool) *plan {
	r := l.random
	p := planner{plan: &plan{steps: map[string]*step{}, hasEndJob: r.IntN(3) > 0}, random: r, isHealthy: isHealthy, hasLarge: r.IntN(20) == 0}
	p.isRemote = l.history.Remote
	if r.IntN(5) > 0 {
		p.final = p.newStep("final", reduceRoute)
		p.final.isHeld = true
		if r.IntN(6) == 0 {
			p.final.children = []*step{p.newStep("final.0", mapRoute)}
		}
	}
	for i := range pick(r, 0, 1, 1, 1, 1, 2, 3, 3) {
		p.input = append(p.input, p.newBranch(fmt.Sprint("item-", i), planDepth))
	}
	return p.plan
}

func (p planner) newStep(name, route string) *step {
	r := p.random
	s := &step{name: name, route: route, failures: pick(r, 0, 0, 0, 0, 1, 2), resultSize: pick(r, 0, 1, 1, 1, 1), duration: upTo(r, 20*time.Millisecond)}
	if r.IntN(20) == 0 {
		s.duration = upTo(r, 10*time.Second)
	}
	if p.hasLarge {
		s.resultSize *= largeResult
	}
	if !p.isHealthy && r.IntN(7) == 0 {
		s.deaths, s.cause = pick(r, 1, 1, 2), pick(r, rejection, exhaustion)
	}
	p.steps[name] = s
	return s
}

// newBranch returns a step with descendants. There are few once keys, so a step often repeats that of an ancestor.
func (p planner) newBranch(name string, depth int) *step {
	r, s := p.random, p.newStep(name, mapRoute)
	switch n := r.IntN(12); {
	case n < 4:
		s.onceKey = pick(r, "a", "b", "c")
	case n == 4:
		s.delay = upTo(r, 5*time.Second)
	case n == 5 && !p.isHealthy:
		s.ttl, s.delay = time.Millisecond+upTo(r, 10*latency), pick(r, 0, time.Second)
	}
	s.children = p.newSiblings(name+".", depth-1)
	for _, child := range s.children {
		child.isPublished = child.onceKey != "" && r.IntN(3) == 0
	}
	return s
}

func (p planner) newJoin(name string, depth int) *step {
	s := p.newStep(name, reduceRoute)
	s.isHeld, s.members = true, p.newSiblings(name+"/", depth-1)
	for _, member := range s.members {
		if p.random.IntN(5) == 0 {
			member.cause = oversize
		}
	}
	if p.random.IntN(4) == 0 {
		s.children = p.newSiblings(name+".", depth-1)
	}
	return s
}

// newWait returns a step that waits for a signal, and may begin a loop of such steps. There are few names, ids and values,
// so waits compete for signals, and signals repeat and conflict.
func (p planner) newWait(name string, depth int) *step {
	r, s := p.random, p.newStep(name, reduceRoute)
	s.isHeld, s.wait = true, &model.Wait{
		Names: pick(r, []string{"a"}, []string{"a"}, []string{"b"}, []string{"b", "a"}), Timeout: pick(r, 0, 0, 50*time.Millisecond, 3*time.Second), Peeks: r.IntN(4) == 0,
	}
	for range r.IntN(4) {
		after := upTo(r, pick(r, 10*latency, time.Second, 10*time.Second))
		p.signals = append(p.signals, plannedSignal{pick(r, s.wait.Names...), pick(r, "", "1", "2", name), pick(r, "x", "x", "y"), after})
	}
	if s.children = p.newSiblings(name+".", depth-1); r.IntN(2) == 0 && len(p.steps) <= planSize {
		s.children = append(s.children, p.newWait(name+".next", 1))
	}
	return s
}

func (p planner) newSiblings(prefix string, depth int) (all []*step) {
	if depth <= 0 || len(p.steps) > planSize {
		return nil
	}
	for i := range pick(p.random, 0, 1, 2, 2, 3, 4) {
		switch name, n := fmt.Sprint(prefix, i), p.random.IntN(16); {
		case n < 5:
			all = append(all, p.newJoin(name, depth))
		case n < 7:
			for _, position := range []string{"a", "b", "c"} {
				s := p.newStep(name+position, orderedRoute)
				s.group = prefix
				all = append(all, s)
			}
		case n == 7 && !p.isRemote:
			s := p.newStep(name, mapRoute)
			s.replaces = true
			all = append(all, s)
		case n == 8 && !p.isHealthy && !p.isRemote:
			s := p.newStep(name, unservedRoute)
			s.ttl = time.Second
			all = append(all, s)
		case n == 9:
			all = append(all, p.newWait(name, depth))
		default:
			all = append(all, p.newBranch(name, depth))
		}
	}
	return all
}

// request returns the argument of StartExecution.
func (p *plan) request(execution string) client.Start {
	message := func(s *step) client.Message {
		m := client.Message{To: client.Queue(execution, s.route), Data: []byte(s.name)}
		for _, option := range s.options() {
			option.Apply(&m)
		}
		return m
	}
	start := client.Start{Deadline: p.deadline, Retention: pipelineRetention}
	for _, s := range p.input {
		start.Input = append(start.Input, message(s))
	}
	if p.final != nil {
		start.Final = new(message(p.final))
	}
	if p.hasEndJob {
		start.OnEnd = &client.Message{To: client.Job(endQueue, protocol.DefaultNamespace, endQueue)}
	}
	return start
}

func (s *step) options() []client.PublishOption {
	opts := []client.PublishOption{client.Delay(s.delay), client.TTL(s.ttl)}
	if s.group != "" {
		opts = append(opts, client.MessageGroup(s.group))
	}
	if s.onceKey != "" {
		opts = append(opts, client.OnceKey(s.onceKey))
	}
	if s.replaces {
		opts = append(opts, client.UniqueKey(s.name), client.Replace())
	}
	return opts
}

// result returns the output of the step's handler without its padding.
func (s *step) result() string {
	if s.resultSize == 0 {
		return ""
	}
	return s.route + ":" + s.name
}

// conclude sets the result of a delivery. It returns the outcome that the mesh must apply, and the handler's error.
func (s *step) conclude(d *client.Delivery) (protocol.Outcome, error) {
	d.SetResult([]byte("the output of a failed attempt"))
	switch isDoomed := d.Generation < s.deaths; {
	case d.Attempt <= s.failures, isDoomed && s.cause == exhaustion:
		return protocol.Failed, errScripted
	case isDoomed && s.cause == rejection:
		return protocol.Rejected, client.Reject(errScripted)
	case isDoomed:
		d.SetResult(make([]byte, oversizedResult))
		return protocol.Rejected, nil
	}
	d.SetResult([]byte(s.result() + strings.Repeat(" ", s.resultSize)))
	return protocol.Acknowledged, nil
}
