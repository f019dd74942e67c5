package client

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"iter"
	"strconv"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// Join is a follow-up that is held until its members and all of their descendants have finished. Delivery.After creates
// one. Its methods are safe for concurrent use.
type Join struct {
	delivery *Delivery
	outer    *Join  // nil for a join in the delivery's own join
	signal   Signal // zero unless EmitOn has created the join

	// The delivery's followUpBuffer guards these fields.
	state  joinState
	number string // identifies the join in the frame
}

type joinState int

const (
	joinFilling joinState = iota // the function that emits the members is running
	joinFilled
	joinDropped
)

// After emits a message that the mesh holds until the messages that members emits into the Join, and their descendants,
// have finished. Its handler reads their results with Delivery.Results. Without members, it is delivered immediately.
//
// After calls members once and returns its error. If members fails or panics, neither the held message nor any member is
// emitted. After also returns the errors of Emit, and UNSUPPORTED for a delay, an expiry, a DedupID, a UniqueKey or a
// OnceKey.
func (d *Delivery) After(route string, data []byte, members func(*Join) error, opts ...PublishOption) error {
	return (&Join{delivery: d}).fill(route, data, members, opts)
}

// Emit is like Delivery.Emit, and makes the message a member of j.
func (j *Join) Emit(route string, data []byte, opts ...PublishOption) error {
	return j.delivery.emit(membership{memberOf: j}, route, data, opts)
}

// After is like Delivery.After, and makes the held message a member of j.
func (j *Join) After(route string, data []byte, members func(*Join) error, opts ...PublishOption) error {
	return (&Join{delivery: j.delivery, outer: j}).fill(route, data, members, opts)
}

func (j *Join) fill(route string, data []byte, members func(*Join) error, opts []PublishOption) error {
	if err := j.delivery.emit(membership{memberOf: j.outer, heldBy: j}, route, data, opts); err != nil {
		return err
	}
	defer j.delivery.emitted.dropUnfilled(j)
	if err := members(j); err != nil {
		return err
	}
	return j.delivery.emitted.markFilled(j, route)
}

// isWithin reports whether j, which may be nil, or a join that encloses it has the given state.
func (j *Join) isWithin(state joinState) bool {
	return j != nil && (j.state == state || j.outer.isWithin(state))
}

// checkHoldable returns UNSUPPORTED if m cannot be the message of a join.
func (m *Message) checkHoldable(route string) error {
	isTimed := m.Delay != 0 || m.TTL != 0 || !m.DeliverAt.IsZero() || !m.ExpiresAt.IsZero()
	if isTimed || m.DedupID != "" || m.UniqueKey != "" || m.onceKey != "" {
		return protocol.Errorf(protocol.CodeUnsupported, "cannot emit to %q: a held message cannot have a delay, expiry, deduplication id, unique key or once key; remove the option", route)
	}
	return nil
}

// StageResult is the output of one member of a join.
type StageResult = protocol.StageResult

// HasResults reports whether the message can read results, even if its ResultCount is 0. It is true for the message of
// After or EmitOn, and for a final stage, with the exception that Client.CloseExecutionWith describes.
func (d *Delivery) HasResults() bool { return d.Header(clientwire.HeaderResults) != "" }

// ResultCount returns the number of values that Results yields.
func (d *Delivery) ResultCount() int { return d.countHeader(clientwire.HeaderResultCount) }

// Skipped returns the number of failed items that the message's join has skipped, including those of inner joins.
func (d *Delivery) Skipped() int { return d.countHeader(clientwire.HeaderSkipped) }

func (d *Delivery) countHeader(name string) int {
	n, _ := strconv.Atoi(d.Header(name)) // an absent header means 0
	return n
}

// Results iterates over the results of the members of the message's join, in no promised order. Empty results are omitted.
// Unless they came with the delivery, each iteration reads them from the mesh, one page at a time, and outlasts outages until
// ctx or the delivery ends.
//
// An error is the last value. The handler must return it, because the results are then incomplete. Unless HasResults is
// true, that error rejects the message.
func (d *Delivery) Results(ctx context.Context) iter.Seq2[StageResult, error] {
	return func(yield func(StageResult, error) bool) {
		if !d.HasResults() {
			yield(StageResult{}, Reject(protocol.Errorf(protocol.CodeInvalidArgs, "the message has no results: send it with After or EmitOn, or as a final stage; "+
				"the final stage of a close has results only if all other routes are stages of applications")))
			return
		}
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		stop := context.AfterFunc(&d.handlerCtx, cancel)
		defer stop()
		fetch := func(cursor string) (clientwire.ResultsPage, error) { return d.fetchResults(ctx, cursor) }
		if err := yieldPages(d.ResultCount(), fetch, yield); err != nil {
			yield(StageResult{}, err)
		}
	}
}

// yieldPages yields the results of all pages. It returns an error unless there are exactly count, or yield stops early.
func yieldPages(count int, fetch func(cursor string) (clientwire.ResultsPage, error), yield func(StageResult, error) bool) error {
	seen, cursor := 0, ""
	for hasMore := count > 0; hasMore; hasMore = cursor != "" {
		page, err := fetch(cursor)
		if err != nil {
			return err
		}
		if seen += len(page.Results); seen > count {
			break
		}
		for _, result := range page.Results {
			if !yield(result, nil) {
				return nil
			}
		}
		cursor = page.Next
	}
	if seen != count {
		return protocol.Errorf(protocol.CodeInternal, "failed to read the results of the join: the mesh returned %d instead of %d", seen, count)
	}
	return nil
}

func (d *Delivery) fetchResults(ctx context.Context, cursor string) (page clientwire.ResultsPage, _ error) {
	if delivered := d.Header(clientwire.HeaderResultsPage); delivered != "" && cmp.Or(ctx.Err(), d.handlerCtx.Err()) == nil {
		err := json.Unmarshal([]byte(delivered), &page)
		return page, err
	}
	q := statusRequest{
		action: "read the results of execution " + d.Execution, subject: clientwire.SubjectExecutionResults + d.Execution,
		body: clientwire.ResultsRequest{Join: d.Header(clientwire.HeaderResults), Cursor: cursor},
	}
	for {
		err := d.assignment.worker.c.requestStatus(ctx, q, &page)
		if !isTransient(err) || errors.Is(err, errClosed()) || ctx.Err() != nil {
			return page, err
		}
	}
}
