package demo

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"go/scanner"
	"hash/fnv"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
)

// The pipeline's routes.
const (
	routeFind  = "find"
	routeParse = "parse"
	routeStore = "store"
)

// pipeline finds Go files, parses them and stores their summaries, with one handler per route. Each
// execution has its own pipeline.
type pipeline struct {
	queue   *client.Scoped
	store   string // output directory
	onParse func() // called before each file is parsed
}

// work registers the three handlers.
func (p *pipeline) work(ctx context.Context) error {
	for route, handler := range map[string]client.Handler{
		routeFind: p.find, routeParse: p.parse, routeStore: p.save,
	} {
		if _, err := p.queue.Subscribe(ctx, route, route, handler, client.Backoff(100*time.Millisecond), client.Concurrency(32)); err != nil {
			return err
		}
	}
	return nil
}

// begin publishes dir to the first route.
func (p *pipeline) begin(ctx context.Context, dir string) error {
	_, err := p.queue.Publish(ctx, routeFind, []byte(dir))
	return err
}

// find publishes the path of each Go file below a directory. Deduplication ids make a retry
// idempotent.
func (p *pipeline) find(ctx context.Context, d *client.Delivery) error {
	var files []string
	err := goFiles(string(d.Data), func(path string) error {
		files = append(files, path)
		return nil
	})
	if err != nil {
		return err
	}
	const concurrentPublishes = 256
	for batch := range slices.Chunk(files, concurrentPublishes) {
		errs := make([]error, len(batch))
		var publishes sync.WaitGroup
		for i, path := range batch {
			publishes.Go(func() { _, errs[i] = p.queue.Publish(ctx, routeParse, []byte(path), client.DedupID(path)) })
		}
		publishes.Wait()
		if err := errors.Join(errs...); err != nil {
			return err
		}
	}
	return nil
}

// parse summarizes one file. It rejects a file with a syntax error, because a retry cannot succeed.
func (p *pipeline) parse(ctx context.Context, d *client.Delivery) error {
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
	_, err = p.queue.Publish(ctx, routeStore, body, client.DedupID(path))
	return err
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
func (p *pipeline) stored() (files, functions int, err error) {
	names, err := filepath.Glob(filepath.Join(p.store, "*.json"))
	for _, name := range names {
		var s summary
		body, err := os.ReadFile(name)
		if err == nil {
			err = json.Unmarshal(body, &s)
		}
		if err != nil {
			return 0, 0, err
		}
		files++
		functions += s.Functions
	}
	return files, functions, err
}

// add adds one queue's counters.
func (t *Totals) add(q *wire.QueueInfo) {
	t.Published += q.Counters[wire.CountPublished]
	t.Acknowledged += q.Counters[wire.CountAcknowledged]
	t.Retried += q.Counters[wire.CountRetried]
	t.DeadLettered += q.Counters[wire.CountDeadLettered]
}
