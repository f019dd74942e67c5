package httpapi

import (
	"time"

	"github.com/danielgtaylor/huma/v2"

	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/typed"
)

// SelectorQuery holds the query parameters that select dead letters. A request body has a
// TaskSelector instead.
type SelectorQuery struct {
	Source

	MessageIDs []string  `query:"message_ids" doc:"Select these messages: at most 1,000 ids, separated by commas. ID@QUEUE selects the dead letter in one queue only."`
	Cause      string    `query:"cause" doc:"Select one cause, by its id from /dead-letters/causes."`
	Error      string    `query:"error" doc:"Select dead letters whose error contains this text, ignoring case."`
	Search     string    `query:"search" doc:"Select dead letters whose payload or a header value contains this text. A JSON payload also matches in its indented form."`
	Labels     []string  `query:"label,explode" maxItems:"8" doc:"Select dead letters that have this label, as NAME=VALUE. Repeat it to require several."`
	Task       string    `query:"task" doc:"Select dead letters that this task has redriven and that have failed again."`
	Since      time.Time `query:"since" doc:"Select dead letters that last failed at or after this time."`
	Until      time.Time `query:"until" doc:"Select dead letters that last failed before this time."`
	Filter     string    `query:"filter" doc:"Select dead letters that match this JSON filter on input (the payload) and metadata.headers."`
}

// selector validates the parameters and returns the selector with canonical names.
func (q *SelectorQuery) selector() (wire.DLQSelector, error) {
	labels, err := protocol.LabelsOf(q.Labels)
	if err != nil {
		return wire.DLQSelector{}, err
	}
	return admin.ResolveSelector(wire.DLQSelector{
		Labels:     labels,
		MessageIDs: q.MessageIDs, Queue: q.Queue, Topic: q.Topic, Execution: q.Execution,
		Cause: q.Cause, Error: q.Error, Search: q.Search, Task: q.Task, Since: q.Since, Until: q.Until, Filter: typed.TrimBOM([]byte(q.Filter)),
	})
}

// TaskSelector selects the dead letters of a task. It must be passed to admin.ResolveSelector.
type TaskSelector wire.DLQSelector

// TransformSchema implements huma.SchemaTransformer. It rejects empty strings, which decode like omitted
// fields. An unset variable in a script would otherwise make a task discard more than was meant.
func (TaskSelector) TransformSchema(_ huma.Registry, s *huma.Schema) *huma.Schema {
	for name, field := range s.Properties {
		field.Nullable = false
		if field.Type == huma.TypeString {
			field.MinLength = new(1)
			field.PrecomputeMessages()
		}
		if name == "labels" {
			field.MinProperties = new(1)
			field.PrecomputeMessages()
		}
	}
	return s
}
