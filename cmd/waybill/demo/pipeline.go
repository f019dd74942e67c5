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
	"sync/atomic"
	"time"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/typed"
)

// The pipeline's routes.
const (
	routeFind   = "find"
	routeParse  = "parse"
	routeStore  = "store"
	routeReport = "report" // receives the completion message
)

// filesPerPage keeps the follow-ups of one find message within their size limit.
const filesPerPage = 500

// pipeline finds Go files, parses them and stores their summaries, with one handler per route. Each
// execution has its own pipeline.
type pipeline struct {
	client    *client.Client
	execution string
	store     string // output directory
	onParse   func() // called before each file is parsed

	reported atomic.Pointer[Stored] // set by the completion message
}

// work registers the handlers.
func (p *pipeline) work(ctx context.Context) error {
	for route, handler := range map[string]client.Handler{
		routeFind: typed.Decode(find), routeParse: p.parse, routeStore: p.save, routeReport: p.report,
	} {
		if _, err := p.client.Work(ctx, p.execution, route, handler, client.Backoff(100*time.Millisecond), client.Concurrency(32)); err != nil {
			return err
		}
	}
	return nil
}

// begin publishes the only input and closes the execution. The report runs when all other messages have succeeded.
func (p *pipeline) begin(ctx context.Context, dir string) error {
	if _, err := typed.Route[page](routeFind).Publish(ctx, p.client, p.execution, page{Dir: dir}); err != nil {
		return err
	}
	_, err := p.client.CloseExecution(ctx, p.execution, client.OnSuccess(client.Queue(p.execution, routeReport), nil))
	return err
}

// page selects up to filesPerPage of the Go files below a directory.
type page struct {
	Dir  string `json:"dir"`
	Skip int    `json:"skip"`
}

// find emits the path of each file of a page, and a continuation if more files follow.
func find(_ context.Context, d *client.Delivery, at page) error {
	n, end := 0, at.Skip+filesPerPage
	return goFiles(at.Dir, func(path string) error {
		n++
		switch {
		case n <= at.Skip:
			return nil
		case n <= end:
			return d.Emit(routeParse, []byte(path))
		default:
			return cmp.Or(typed.Route[page](routeFind).Emit(d, page{Dir: at.Dir, Skip: end}), filepath.SkipAll)
		}
	})
}

// parse summarizes one file. It rejects a file with a syntax error, because a retry cannot succeed.
func (p *pipeline) parse(_ context.Context, d *client.Delivery) error {
	p.onParse()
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

// save stores one summary. It fails on purpose for the attempts that storeFailures selects, unless
// the message has been redriven (Generation > 0).
func (p *pipeline) save(_ context.Context, d *client.Delivery) error {
	var s summary
	if err := json.Unmarshal(d.Data, &s); err != nil {
		return client.Reject(err)
	}
	if fails := storeFailures(s.Path); d.Generation == 0 && d.Attempt <= fails {
		return fmt.Errorf("simulated failure storing %s (attempt %d of %d)", filepath.Base(s.Path), d.Attempt, d.MaxRetries)
	}
	h := fnv.New64a()
	h.Write([]byte(s.Path))
	return os.WriteFile(filepath.Join(p.store, strconv.FormatUint(h.Sum64(), 16)+".json"), d.Data, 0o600)
}

// stored counts the files and functions in the store.
func (p *pipeline) stored() (total Stored, err error) {
	names, err := filepath.Glob(filepath.Join(p.store, "*.json"))
	for _, name := range names {
		var s summary
		body, err := os.ReadFile(name)
		if err == nil {
			err = json.Unmarshal(body, &s)
		}
		if err != nil {
			return total, err
		}
		total.Files++
		total.Functions += s.Functions
	}
	return total, err
}

// report is the fan-in stage. It sums up the store, which is complete by then.
func (p *pipeline) report(context.Context, *client.Delivery) error {
	total, err := p.stored()
	if err == nil {
		p.reported.CompareAndSwap(nil, &total)
	}
	return err
}
