package execution

import (
	"cmp"
	"context"
	"math"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/shard/lease"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/history"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/internal/shardenv"
)

const (
	maxPage = 1000
	// listedSignals limits the awaited signals of a row, so that a page fits into a NATS message.
	listedSignals = 3
)

// list returns a page of the executions in this router's shards.
func (a *API) list(ctx context.Context, q wire.ExecutionsRequest) (wire.ExecutionsPage, error) {
	var tables []*Table
	for i := range a.Leases.Total() {
		if t := a.Local(i); t != nil {
			tables = append(tables, t)
		}
	}
	page, err := List(ctx, lease.FilterHeld(ctx, a.Leases, tables), &q)
	page.Total = a.Leases.Total()
	return page, err
}

// List returns a page of the executions in the given tables. Its Shards omit those that have closed.
func List(ctx context.Context, tables []*Table, q *wire.ExecutionsRequest) (page wire.ExecutionsPage, _ error) {
	l, err := newListing(q)
	if err != nil {
		return page, err
	}
	for _, t := range tables {
		l.collect(ctx, t)
	}
	for _, item := range l.selection.Items() {
		l.rows = append(l.rows, &row{item: item, table: l.tables[item.Key]})
	}
	if limit := l.selection.Limit - 1; len(l.rows) > limit {
		l.rows, page.More = l.rows[:limit], true
	}
	l.observe(ctx)
	for _, t := range tables {
		if err := l.readArchived(ctx, t); t.checks.ctx.Err() == nil {
			if err != nil {
				return page, err
			}
			page.Shards = append(page.Shards, t.Name())
		}
	}
	for _, r := range l.rows {
		// The id may have expired and been taken by another application since it was selected.
		if s := r.status; s != nil && l.selection.Selects(s.Application) {
			s.Routes, s.Warnings, s.Joins, s.Failures, s.StateValue = nil, nil, nil, nil, nil
			page.Executions = append(page.Executions, *s)
		}
	}
	return page, ctx.Err()
}

// listing is the state of one call of List.
type listing struct {
	selection history.Page      // its limit includes one row that shows whether another page follows
	tables    map[string]*Table // by execution
	rows      []*row
}

// row is one execution of a listing.
type row struct {
	item   history.Item
	table  *Table
	status *protocol.ExecutionStatus // nil if the execution has expired
}

func newListing(q *wire.ExecutionsRequest) (*listing, error) {
	p := history.Page{Limit: min(cmp.Or(max(q.Limit, 0), maxPage), maxPage) + 1, Newest: q.Newest, Applications: q.Applications, Prefix: q.Prefix, States: math.MaxUint8}
	p.Labels = q.Labels.String()
	if q.State != "" {
		p.States = 1 << stateNumber(q.State) // 0 for an unknown state
	}
	execution, started, err := q.ParseAfter()
	if q.After != "" {
		p.After = &history.Entry{Key: execution, Started: started.UnixMilli()}
	}
	return &listing{selection: p, tables: make(map[string]*Table)}, cmp.Or(q.Applications.Check(), q.Labels.Check(), err)
}

// collect adds the first executions of t to the selection. It adds none if the shard has closed or ctx has ended.
func (l *listing) collect(ctx context.Context, t *Table) {
	p := l.selection.Branch() // the shard can use it after ctx has ended
	// The sources are in the order in which an execution passes through them, because it can do so during the scan.
	inLedger := func(yield func(history.Entry) bool) {
		for id := range t.byApplication.of(p.Applications) {
			e, r := history.Entry{Key: id}, t.active[id]
			if parked, ok := t.parking.runs[id]; ok {
				e.State, e.Started, e.Labels = stateNumber(protocol.ExecutionRunning), parked.started, parked.labels
			} else if r != nil && r.State != "" && r.archived == nil && (r.Summary == nil || !isDiagnostic(id)) {
				e.State, e.Started, e.Labels = stateNumber(r.State), r.Started, r.Labels
			} else {
				continue
			}
			if !yield(e) {
				return
			}
		}
		for s := range t.retention.of(p.Applications) {
			if !yield(history.Entry{Key: s.execution(), State: stateNumber(s.state.Value()), Started: s.started, Labels: s.labels()}) {
				return
			}
		}
	}
	if shardhost.Scan(ctx, t.exec, inLedger, func(e history.Entry) bool {
		if p.Wants(&e) {
			p.Add(history.Item{Entry: e})
		}
		return true
	}) != nil || t.exec(ctx, func() { t.History.List(p) }) != nil {
		return
	}
	for _, item := range p.Items() {
		l.tables[item.Key] = t
		l.selection.Add(item)
	}
	l.selection.Items() // narrows the next branch
}

// observe sets the status of the rows that are in a ledger.
func (l *listing) observe(ctx context.Context) {
	began := time.Now()
	_ = shardenv.QueryEach(slices.DeleteFunc(slices.Clone(l.rows), func(r *row) bool { return r.item.IsStored() }), func(r *row) error {
		q := statusRequest(r.table, r.item.Key)
		v, err := q.observe(ctx, nil, began)
		if item := archivedItem(err); item != nil {
			r.item = *item
		} else if err == nil && q.addSignals(ctx, &v.status) == nil {
			r.status = &v.status
			r.status.Signals = r.status.Signals[:min(len(r.status.Signals), listedSignals)]
		}
		return nil // the execution has expired, or the coverage omits its shard
	})
}

// readArchived sets the status of the rows that are in the history of t.
func (l *listing) readArchived(ctx context.Context, t *Table) error {
	var rows []*row
	var items []history.Item
	for _, r := range l.rows {
		if r.table == t && r.item.IsStored() {
			rows, items = append(rows, r), append(items, r.item)
		}
	}
	if len(rows) == 0 {
		return nil
	}
	reader := archiveReader{t}
	runs, err := reader.readForListing(ctx, items)
	if err != nil {
		return err
	}
	statuses := make([]protocol.ExecutionStatus, len(runs)) // the shard can set them after ctx has ended
	err = t.exec(ctx, func() {
		for i, r := range runs {
			statuses[i] = reader.status(r)
		}
	})
	for i := 0; i < len(rows) && err == nil; i++ {
		rows[i].status = &statuses[i]
	}
	return err
}
