//go:build sim

package sim

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/test/sim/model"
)

// handleStep handles a message of a pipeline according to its plan, and records the run.
func (k *worker) handleStep(ctx context.Context, d *client.Delivery) error {
	if err := k.alive.Err(); err != nil {
		return err
	}
	if k.refuses(d) {
		return errUnknownField
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(k.alive, cancel)()
	p, item := k.l.findItem(d.Execution, d.Route, d.Data)
	if item == nil {
		return nil // findItem has failed the test
	}
	s := p.plan.steps[item.Payload]
	run := &model.Run{Interval: model.Since(time.Now()), Worker: k.host.name, MessageID: d.ID, Generation: d.Generation, Attempt: d.Attempt}
	k.l.locked(func() { item.ID, item.Runs = cmp.Or(item.ID, d.ID), append(item.Runs, run) })
	if err := errors.Join(p.readResults(ctx, d, item), p.publishChildren(ctx, k.client, item)); err != nil && ctx.Err() == nil {
		// The plan determines the outcome of each attempt, so a failed request must not consume one.
		k.l.trace.addf("%s snoozes %s of %s: %v", k.host.name, s.name, d.Execution, err)
		k.l.locked(func() { item.Runs = slices.DeleteFunc(item.Runs, func(r *model.Run) bool { return r == run }) })
		return client.Snooze(longestFault)
	}
	outcome, err := s.conclude(d)
	if refusal := emitSteps(d, s.children); refusal != nil && ctx.Err() == nil {
		k.l.Errorf("emitting from %s: %v", s.name, refusal)
	}
	if !sleep(ctx, s.duration) {
		outcome, err = protocol.Cancelled, ctx.Err()
		sleep(k.alive, s.lingers)
	}
	k.l.locked(func() {
		if run.End, run.Outcome = time.Now(), outcome; outcome == protocol.Acknowledged {
			p.expectLocked(item, item.Join, s.children...)
		}
	})
	return err
}

// findItem returns an item and its pipeline. It fails the test and returns nil if the mesh must not have the message.
func (l *workload) findItem(execution, route string, payload []byte) (*pipeline, *model.Item) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if p := l.pipelines[execution]; p != nil {
		if item := p.items[string(payload)]; item != nil && item.Queue == scope.ScopedName(execution, route) {
			return p, item
		}
	}
	l.Errorf("%s/%s has the message %q, which no successful handler has sent to it", execution, route, payload)
	return nil, nil
}

// expectLocked adds steps and their members to the history, unless an earlier run of the sender has done so.
func (p *pipeline) expectLocked(sender, join *model.Item, steps ...*step) {
	for _, s := range steps {
		if p.items[s.name] != nil {
			continue
		}
		now := time.Now()
		item := &model.Item{Sender: sender, Join: join, Result: s.result(), OnceKey: s.onceKey, IsHeld: s.isHeld, IsFinal: s == p.plan.final}
		item.Message = model.Message{
			Payload: s.name, Execution: p.Execution, Queue: scope.ScopedName(p.Execution, s.route), Group: s.group,
			Source: model.FollowUp, Publish: model.Interval{Start: now, End: now}, Due: now.Add(s.delay - time.Millisecond),
		}
		item.Wait = s.wait
		if s.isPublished {
			item.Source = model.Handler
		}
		if s.ttl > 0 {
			item.Expiry = item.Due.Add(s.ttl)
		}
		p.items[s.name], p.Items = item, append(p.Items, item)
		p.expectLocked(sender, item, s.members...)
	}
}

// readResults records the results that a delivery can read.
func (p *pipeline) readResults(ctx context.Context, d *client.Delivery, item *model.Item) error {
	if !item.IsHeld {
		if d.HasResults() {
			p.l.Errorf("%s of %s has results, want none", item.Payload, p.Execution)
		}
		return nil
	}
	read := model.Read{Interval: model.Since(time.Now()), Skipped: d.Skipped(), Signal: d.Signal()}
	for result, err := range d.Results(ctx) {
		if read.Err = err; err == nil && item.Wait != nil {
			read.Results = append(read.Results, string(result.Data))
		} else if err == nil {
			_, name, _ := strings.Cut(strings.TrimSpace(string(result.Data)), ":")
			read.Results = append(read.Results, result.Route+":"+name)
		}
	}
	if read.End = time.Now(); read.Err == nil || ctx.Err() == nil && !isTransient(read.Err) {
		p.l.locked(func() { item.Reads = append(item.Reads, read) })
	}
	return read.Err
}

// publishChildren sends the children of an item that are not follow-ups.
func (p *pipeline) publishChildren(ctx context.Context, c *client.Client, item *model.Item) error {
	for _, s := range p.plan.steps[item.Payload].children {
		if !s.isPublished {
			continue
		}
		p.l.locked(func() { p.expectLocked(item, item.Join, s) })
		receipt, err := c.Publish(ctx, client.Queue(p.Execution, s.route), []byte(s.name), s.options()...)
		if err != nil {
			return err
		}
		if !receipt.Duplicate {
			p.l.locked(func() { p.items[s.name].ID = receipt.MessageID })
		}
	}
	return nil
}

// emitter is a client.Delivery or a client.Join.
type emitter interface {
	Emit(route string, data []byte, opts ...client.PublishOption) error
	EmitOn(signal client.Signal, route string, data []byte, opts ...client.PublishOption) error
	After(route string, data []byte, members func(*client.Join) error, opts ...client.PublishOption) error
}

func emitSteps(to emitter, steps []*step) (err error) {
	for _, s := range steps {
		if s.replaces {
			err = errors.Join(err, to.Emit(s.route, []byte("replaced"), client.UniqueKey(s.name), client.Delay(pipelineRetention)))
		}
		switch {
		case s.wait != nil:
			signal := client.Signal{Name: s.wait.Names[0], Timeout: s.wait.Timeout, Peek: s.wait.Peeks}.Or(s.wait.Names[1:]...)
			err = errors.Join(err, to.EmitOn(signal, s.route, []byte(s.name)))
		case s.isHeld:
			err = errors.Join(err, to.After(s.route, []byte(s.name), func(j *client.Join) error { return emitSteps(j, s.members) }))
		case !s.isPublished:
			err = errors.Join(err, to.Emit(s.route, []byte(s.name), s.options()...))
		}
	}
	return err
}
