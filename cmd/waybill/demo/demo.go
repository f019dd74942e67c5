// Package demo runs concurrent executions of a sample pipeline, each over a directory of Go source
// files.
package demo

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"sync/atomic"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Options configures Start.
type Options struct {
	NATS string
	// Trees are the directories, one for each execution.
	Trees []string
	// Store is the output directory, in which each worker has its own subdirectory.
	Store  string
	Logger *slog.Logger
	// Halfway, if not nil, is called once, by the handler that is about to parse the middle file.
	Halfway func()
}

// Run is a running demo. Its workers run until Close is called.
type Run struct {
	o          Options
	clients    []*client.Client // one per worker; the first also starts the executions
	executions []*Execution
	// untilHalfway counts down the files to parse until Options.Halfway is called.
	untilHalfway atomic.Int64
}

// Execution is one run of the pipeline over a tree.
type Execution struct {
	ID   string `json:"execution"`
	Tree string `json:"directory"`
	// Got holds the totals in the execution's status and result. Want holds the totals computed by
	// walking the tree directly.
	Got  Totals `json:"got"`
	Want Totals `json:"want"`

	// Status is the result of the latest Wait.
	Status client.ExecutionStatus `json:"-"`

	client *client.Client
}

// Agrees reports whether the actual totals equal the expected ones.
func (e *Execution) Agrees() bool { return e.Got == e.Want }

// Start starts two workers, and one execution for each tree.
func Start(ctx context.Context, o Options) (*Run, error) {
	r := &Run{o: o}
	if o.Halfway != nil {
		r.untilHalfway.Store(countGoFiles(o.Trees)/2 + 1)
	}
	for _, name := range []string{"worker-1", "worker-2"} {
		if err := r.startWorker(ctx, name); err != nil {
			return nil, errors.Join(err, r.Close(ctx))
		}
	}
	for i, tree := range o.Trees {
		if err := r.startExecution(ctx, i, tree); err != nil {
			return nil, errors.Join(err, r.Close(ctx))
		}
	}
	return r, nil
}

func (r *Run) startWorker(ctx context.Context, name string) error {
	store := filepath.Join(r.o.Store, name)
	if err := os.MkdirAll(store, 0o700); err != nil {
		return err
	}
	c, err := client.Connect(ctx, r.o.NATS, client.Name("demo/"+name), client.Logger(r.o.Logger))
	if err != nil {
		return err
	}
	r.clients = append(r.clients, c)
	w := &worker{client: c, store: store, onParse: r.countParse}
	return w.work(ctx)
}

func (r *Run) startExecution(ctx context.Context, i int, tree string) error {
	tree, err := filepath.Abs(tree)
	if err != nil {
		return err
	}
	if info, err := os.Stat(tree); err != nil || !info.IsDir() {
		return protocol.Errorf(protocol.CodeInvalidArgs, "%s is not a directory: specify a directory with Go source files", tree)
	}
	e := &Execution{ID: executionID(tree, i), Tree: tree, client: r.clients[0]}
	r.executions = append(r.executions, e)
	return e.start(ctx)
}

func (r *Run) countParse() {
	if r.untilHalfway.Add(-1) == 0 {
		r.o.Halfway()
	}
}

var invalidInID = regexp.MustCompile(`[^A-Za-z0-9_-]`)

// executionID derives a valid, unique execution id from the tree's name and index.
func executionID(tree string, i int) string {
	name := invalidInID.ReplaceAllString(filepath.Base(tree), "-")
	return fmt.Sprintf("%.40s-%d", name, i+1)
}

// Executions returns one execution per tree.
func (r *Run) Executions() []*Execution { return r.executions }

// Status returns the progress of the execution with the given id.
func (r *Run) Status(ctx context.Context, id string) (client.ExecutionStatus, error) {
	return r.clients[0].ExecutionStatus(ctx, id)
}

// Wait waits for the outcome of e and sets e.Status.
func (e *Execution) Wait(ctx context.Context) (err error) {
	e.Status, err = e.client.WaitExecution(ctx, e.ID)
	return err
}

// HasStorageFailures reports whether e has dead letters from the simulated storage failures, which end with a redrive.
func (e *Execution) HasStorageFailures() bool {
	return slices.ContainsFunc(e.Status.Routes, func(r protocol.RouteStatus) bool { return r.Route == routeStore && r.Dead > 0 })
}

// Skip lets e continue without its failed items.
func (e *Execution) Skip(ctx context.Context) error {
	_, err := e.client.SkipFailedItems(ctx, e.ID)
	return err
}

// Count sets e.Got and e.Want after the last Wait.
func (e *Execution) Count(ctx context.Context) error {
	s, err := e.client.ExecutionStatusWithResult(ctx, e.ID)
	e.Got = Totals{State: s.State, Published: s.Published, Acknowledged: s.Acknowledged, FailedAttempts: s.FailedAttempts, Skipped: s.Skipped}
	if len(s.Result) > 0 {
		err = json.Unmarshal(s.Result, &e.Got.Stored)
	}
	if err != nil {
		return err
	}
	e.Want, err = walk(e.Tree)
	return err
}

// Close stops the workers.
func (r *Run) Close(ctx context.Context) error {
	errs := make([]error, 0, len(r.clients))
	for _, c := range r.clients {
		errs = append(errs, c.Close(ctx))
	}
	return errors.Join(errs...)
}
