package app

import (
	"context"
	"iter"
	"strings"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/internal/exactjson"
)

// Results gives the handler of a JoinStage the results of its join's members, in no promised order. A member without a
// result, or with a nil pointer, has none. An inner join contributes only the result of its own message.
//
// Small results come with the delivery. Each iteration reads any others from the mesh, one page at a time, and outlasts
// outages until the delivery ends. An error is its last value, and settles the message even if the handler ignores it, so
// partial data never becomes a result. A result that T cannot hold hands the message back (see [client.Incompatible]).
type Results[T any] struct {
	// Count is the number of results.
	Count int
	// Skipped is the number of failed items without which the join has continued, including those of inner joins.
	Skipped int
	// Signal is the name of the signal that has released the message of EmitOn. It is empty after a timeout.
	Signal string

	attempt *attempt // nil for the value of NewResults
	read    func(context.Context) iter.Seq2[client.StageResult, error]
}

// Result is one of the Results.
type Result[T any] struct {
	// Stage is the name of the stage that returned the value, without the prefix of the reader's application.
	Stage string
	Value T
}

// NewResults returns Results with which a unit test can call a handler.
func NewResults[T any](items ...Result[T]) Results[T] {
	encoded := func(yield func(client.StageResult, error) bool) {
		for _, item := range items {
			data, err := marshal(item.Value)
			if !yield(client.StageResult{Route: item.Stage, Data: data}, err) {
				return
			}
		}
	}
	return Results[T]{Count: len(items), read: func(context.Context) iter.Seq2[client.StageResult, error] { return encoded }}
}

func resultsOfAttempt[T any](at *attempt) Results[T] {
	d := at.delivery
	return Results[T]{Count: d.ResultCount(), Skipped: d.Skipped(), Signal: d.Signal(), attempt: at, read: d.Results}
}

// All iterates over the values.
func (r Results[T]) All(ctx context.Context) iter.Seq2[T, error] { return valuesOf(r.Items(ctx)) }

// Items is like All, and also yields the stage of each value.
func (r Results[T]) Items(ctx context.Context) iter.Seq2[Result[T], error] { return r.items(ctx, nil) }

// ResultSource is a ResultStage or JoinStage whose result has type R.
type ResultSource[R any] interface {
	Execution(id string) *Execution[R]
	declaration() *target
}

// ResultsOf is like Results.All for the results of one stage. It does not decode the others, so they can have other types.
func ResultsOf[R, T any](ctx context.Context, results Results[T], stage ResultSource[R]) iter.Seq2[R, error] {
	return valuesOf(Results[R](results).items(ctx, stage.declaration()))
}

func valuesOf[T any](items iter.Seq2[Result[T], error]) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		for item, err := range items {
			if !yield(item.Value, err) {
				return
			}
		}
	}
}

// items iterates over the results of one stage, or of all if only is nil.
func (r Results[T]) items(ctx context.Context, only *target) iter.Seq2[Result[T], error] {
	return func(yield func(Result[T], error) bool) {
		err := r.yieldItems(ctx, only, yield)
		if err == nil {
			return
		}
		if r.attempt != nil {
			r.attempt.resultsErr.CompareAndSwap(nil, &err)
		}
		yield(Result[T]{}, err)
	}
}

func (r Results[T]) yieldItems(ctx context.Context, only *target, yield func(Result[T], error) bool) error {
	if r.read == nil {
		return invalidf("the results did not come from a worker: create them with NewResults")
	}
	for encoded, err := range r.read(ctx) {
		if err != nil {
			return err
		}
		if only != nil && !r.isFrom(encoded, only) {
			continue
		}
		item, err := r.decode(ctx, encoded)
		if err != nil || !yield(item, nil) {
			return err
		}
	}
	return nil
}

func (r Results[T]) isFrom(encoded client.StageResult, stage *target) bool {
	if r.attempt == nil { // a test gives short names
		return stage.app.qualify(encoded.Route) == stage.name
	}
	return encoded.Route == stage.name
}

func (r Results[T]) decode(ctx context.Context, encoded client.StageResult) (item Result[T], err error) {
	item.Stage = encoded.Route
	if at := r.attempt; at != nil {
		item.Stage = strings.TrimPrefix(encoded.Route, at.app.qualify(""))
		if encoded.Data, err = at.resolve(ctx, encoded.Data); err != nil {
			return item, err
		}
	}
	if item.Value, err = exactjson.Unmarshal[T](encoded.Data); err != nil {
		return item, client.Incompatible(invalidf("cannot decode a result of the stage %s: %v", encoded.Route, err))
	}
	return item, nil
}
