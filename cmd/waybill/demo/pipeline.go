package demo

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"go/scanner"
	"hash/fnv"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"github.com/waybill-mq/waybill/pkg/client"
)

// The pipeline's routes.
const (
	routeFind   = "find"
	routeParse  = "parse"
	routeStore  = "store"
	routeReport = "report" // the final stage
)

// filesPerPage keeps the follow-ups of one find message within their size limit.
const filesPerPage = 500

// worker finds Go files, parses them and stores their summaries, with one handler per route, for all executions.
type worker struct {
	client  *client.Client
	store   string // its own output directory
	onParse func() // called before each file is parsed
}

// work registers the handlers.
func (w *worker) work(ctx context.Context) error {
	for route, handler := range map[string]client.Handler{
		routeFind: find, routeParse: w.parse, routeStore: w.save, routeReport: report,
	} {
		if _, err := w.client.WorkAll(ctx, route, handler, client.Backoff(100*time.Millisecond), client.Concurrency(32)); err != nil {
			return err
		}
	}
	return nil
}

// start starts the execution with its directory as the only input.
func (e *Execution) start(ctx context.Context) error {
	input, err := json.Marshal(page{Dir: e.Tree})
	if err != nil {
		return err
	}
	_, err = e.client.StartExecution(ctx, e.ID, client.Start{
		Input: []client.Message{{To: client.Queue(e.ID, routeFind), Data: input}},
		Final: &client.Message{To: client.Queue(e.ID, routeReport)},
	})
	return err
}

// page selects up to filesPerPage of the Go files below a directory.
type page struct {
	Dir  string `json:"dir"`
	Skip int    `json:"skip"`
}

// find emits the path of each file of a page, and a continuation if more files follow.
func find(_ context.Context, d *client.Delivery) error {
	var at page
	if err := json.Unmarshal(d.Data, &at); err != nil {
		return client.Reject(err)
	}
	n, end := 0, at.Skip+filesPerPage
	return goFiles(at.Dir, func(path string) error {
		n++
		switch {
		case n <= at.Skip:
			return nil
		case n <= end:
			return d.Emit(routeParse, []byte(path))
		default:
			next, err := json.Marshal(page{Dir: at.Dir, Skip: end})
			if err != nil {
				return err
			}
			return cmp.Or(d.Emit(routeFind, next), filepath.SkipAll)
		}
	})
}

// parse summarizes one file. It rejects a file with a syntax error, because a retry cannot succeed.
func (w *worker) parse(_ context.Context, d *client.Delivery) error {
	w.onParse()
	path := string(d.Data)
	s, err := parse(path)
	if _, syntax := errors.AsType[scanner.ErrorList](err); syntax {
		return client.Reject(err)
	}
	if err != nil {
		return err
	}
	body, err := json.Marshal(s)
	if err != nil {
		return err
	}
	return d.Emit(routeStore, body)
}

// save stores one summary, and its result is the number of functions. It fails on purpose for the attempts that
// storeFailures selects, unless the message has been redriven (Generation > 0).
func (w *worker) save(_ context.Context, d *client.Delivery) error {
	var s summary
	if err := json.Unmarshal(d.Data, &s); err != nil {
		return client.Reject(err)
	}
	if fails := storeFailures(s.Path); d.Generation == 0 && d.Attempt <= fails {
		return fmt.Errorf("simulated failure storing %s (attempt %d of %d)", filepath.Base(s.Path), d.Attempt, d.MaxRetries)
	}
	h := fnv.New64a()
	h.Write([]byte(s.Path))
	d.SetResult([]byte(strconv.Itoa(s.Functions)))
	return os.WriteFile(filepath.Join(w.store, fmt.Sprintf("%s-%x.json", d.Execution, h.Sum64())), d.Data, 0o600)
}

// report adds up the results of save. Its own result, a Stored, becomes that of the execution.
func report(ctx context.Context, d *client.Delivery) error {
	total := Stored{Files: d.ResultCount()}
	for result, err := range d.Results(ctx) {
		if err != nil {
			return err
		}
		functions, err := strconv.Atoi(string(result.Data))
		if err != nil {
			return client.Reject(err)
		}
		total.Functions += functions
	}
	body, err := json.Marshal(total)
	d.SetResult(body)
	return err
}
