// Package demo runs concurrent executions of a sample pipeline, each over a directory of Go source
// files.
package demo

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// Options configures Start.
type Options struct {
	NATS string
	// Trees are the directories, one for each execution.
	Trees []string
	// Store is the output directory.
	Store  string
	Logger *slog.Logger
	// Halfway, if not nil, is called once, by the handler that is about to parse the middle file.
	Halfway func()
	// Queues returns all queues of an execution. It is called again after UNAVAILABLE or TIMEOUT.
	Queues func(execution string) ([]wire.QueueInfo, error)
}

// Run is a running demo. Its workers run until Close is called.
type Run struct {
	o          Options
	executions []*Execution
	// untilHalfway counts down the files to parse until Options.Halfway is called.
	untilHalfway atomic.Int64
}

// Execution is one run of the pipeline over a tree.
type Execution struct {
	ID   string `json:"execution"`
	Tree string `json:"directory"`
	// Got holds the totals reported by the mesh and the store. Want holds the totals computed by
	// walking the tree directly.
	Got  Totals `json:"got"`
	Want Totals `json:"want"`

	client   *client.Client
	pipeline *pipeline
}

// Agrees reports whether the actual totals equal the expected ones.
func (e *Execution) Agrees() bool { return e.Got == e.Want }

// Start registers the workers of each execution and publishes its directory.
func Start(ctx context.Context, o Options) (*Run, error) {
	r := &Run{o: o}
	for i, tree := range o.Trees {
		if err := r.start(ctx, i, tree); err != nil {
			return nil, errors.Join(err, r.Close(ctx))
		}
	}
	if o.Halfway != nil {
		r.untilHalfway.Store(countGoFiles(o.Trees)/2 + 1)
	}
	for _, e := range r.executions {
		if err := e.pipeline.begin(ctx, e.Tree); err != nil {
			return nil, errors.Join(err, r.Close(ctx))
		}
	}
	return r, nil
}

func (r *Run) start(ctx context.Context, i int, tree string) error {
	tree, err := filepath.Abs(tree)
	if err != nil {
		return err
	}
	if info, err := os.Stat(tree); err != nil || !info.IsDir() {
		return protocol.Errorf(protocol.CodeInvalidArgs, "%s is not a directory: specify a directory with Go source files", tree)
	}
	id := executionID(tree, i)
	store := filepath.Join(r.o.Store, id)
	if err := os.MkdirAll(store, 0o700); err != nil {
		return err
	}
	c, err := client.Connect(ctx, r.o.NATS, client.Name("demo/"+id), client.Logger(r.o.Logger))
	if err != nil {
		return err
	}
	queue, err := scope.Scoped(c, id)
	if err != nil {
		return errors.Join(err, c.Close(ctx))
	}
	e := &Execution{ID: id, Tree: tree, client: c, pipeline: &pipeline{queue: queue, store: store, onParse: r.countParse}}
	r.executions = append(r.executions, e)
	return e.pipeline.work(ctx)
}

func (r *Run) countParse() {
	if r.untilHalfway.Add(-1) == 0 {
		r.o.Halfway()
	}
}

// executionID derives a valid, unique execution id from the tree's name and index.
func executionID(tree string, i int) string {
	name := strings.Map(func(r rune) rune {
		if r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z' || r >= '0' && r <= '9' || r == '-' || r == '_' {
			return r
		}
		return '-'
	}, filepath.Base(tree))
	return fmt.Sprintf("%.40s-%d", name, i+1)
}

// Wait waits until every message is acknowledged or dead-lettered, and returns the executions with
// their actual and expected totals.
func (r *Run) Wait(ctx context.Context) ([]*Execution, error) {
	errs := make([]error, 2*len(r.executions))
	var all sync.WaitGroup
	for i, e := range r.executions {
		all.Go(func() { e.Want, errs[2*i] = walk(e.Tree) })
		all.Go(func() { e.Got, errs[2*i+1] = r.await(ctx, e) })
	}
	all.Wait()
	return r.executions, errors.Join(errs...)
}

// await polls until the execution has no unsettled messages. It keeps polling during a failover.
func (r *Run) await(ctx context.Context, e *Execution) (Totals, error) {
	tick := time.NewTicker(200 * time.Millisecond)
	defer tick.Stop()
	for {
		t, idle, err := r.poll(e)
		if code := protocol.CodeOf(err); idle || err != nil && code != protocol.CodeUnavailable && code != protocol.CodeTimeout {
			return t, err
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			if err != nil {
				return t, err
			}
			return t, protocol.Errorf(protocol.CodeTimeout, "execution %s did not finish: %d of %d messages are neither acknowledged nor dead", e.ID, t.Published-t.Acknowledged-t.DeadLettered, t.Published)
		}
	}
}

func (r *Run) poll(e *Execution) (t Totals, idle bool, err error) {
	queues, err := r.o.Queues(e.ID)
	if err != nil {
		return t, false, err
	}
	unsettled := int64(0)
	for i := range queues {
		q := &queues[i]
		t.add(q)
		unsettled += q.Ready + q.InFlight + q.Delayed + q.InHandover
	}
	if unsettled > 0 || t.Published == 0 || t.Published != t.Acknowledged+t.DeadLettered {
		return t, false, nil
	}
	t.Files, t.Functions, err = e.pipeline.stored()
	return t, true, err
}

// Close stops the workers.
func (r *Run) Close(ctx context.Context) error {
	errs := make([]error, 0, len(r.executions))
	for _, e := range r.executions {
		errs = append(errs, e.client.Close(ctx))
	}
	return errors.Join(errs...)
}
