package httpapi

import (
	"context"
	"net/http"
	"time"

	"github.com/danielgtaylor/huma/v2"

	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/telemetry/latency"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/scope"
)

type messagesInput struct {
	Source

	State    string `query:"state" enum:"ready,running,delayed,dead" default:"running" doc:"The state of the messages. The state ready requires a queue."`
	Function string `query:"function" doc:"List only the jobs that call this function."`
	After    string `query:"after" doc:"The next field of the previous page."`
	Limit    int    `query:"limit" minimum:"1" maximum:"1000" default:"50" doc:"Maximum number of results."`
	Payloads bool   `query:"payloads" doc:"Include the headers and payloads of ready messages."`
	Load     bool   `query:"load" doc:"Also count the running messages of all pages by worker."`
}

type latencyInput struct {
	Queue string `query:"queue" required:"true" doc:"The queue: EXECUTION/ROUTE, a named queue's NAME, TOPIC::observer:ID or TOPIC::@GROUP."`
}

// QueueLatency holds the histograms of a queue's route. The counts decrease when a router restarts or the route expires.
type QueueLatency struct {
	Route    string    `json:"route" doc:"The histograms cover this route in all executions."`
	BoundsMs []float64 `json:"bounds_ms" doc:"The inclusive upper bounds of the buckets. One more bucket counts longer durations."`
	Wait     []uint64  `json:"wait" doc:"Deliveries per bucket, by the time for which the message was ready."`
	Handler  []uint64  `json:"handler" doc:"Deliveries per bucket, by the time until their outcome."`
	Missing  []string  `json:"missing,omitempty" doc:"Set if some routers did not respond."`
}

func (s *queueAPI) registerMessageList(api huma.API) {
	tags := []string{queuesTag}
	addOperation(api, viewer, huma.Operation{
		OperationID: "list-messages", Metadata: perApplication(), Method: http.MethodGet, Path: "/messages", Tags: tags,
		Summary:     "List the ready, running, delayed or dead messages",
		Description: "A page may be short or empty although more messages match. The list ends when next is absent.",
	}, s.listMessages)
	addOperation(api, viewer, huma.Operation{
		OperationID: "show-queue-latency", Method: http.MethodGet, Path: "/queues/latency", Tags: tags,
		Summary: "Show histograms of a queue's wait times and handler durations",
	}, s.showLatency)
}

func (s *queueAPI) listMessages(ctx context.Context, in *messagesInput) (*response[wire.MessagesPage], error) {
	source, err := in.source()
	if err != nil {
		return nil, err
	}
	return respond(admin.MessagePage(ctx, s.nc, wire.MessagesRequest{
		State: in.State, Queue: source.Queue, Topic: source.Topic, Execution: source.Execution,
		Function: in.Function, After: in.After, Limit: in.Limit, Payloads: in.Payloads, Load: in.Load,
	}))
}

func (s *queueAPI) showLatency(ctx context.Context, in *latencyInput) (*response[QueueLatency], error) {
	queue, err := admin.QueueName(in.Queue)
	if err != nil {
		return nil, err
	}
	reports, missing, err := latency.Gather(ctx, s.nc, nil)
	result := QueueLatency{Route: scope.Template(queue), Missing: missing}
	result.Wait, result.Handler = latency.Counts(reports, result.Route, latency.Queue), latency.Counts(reports, result.Route, latency.Handler)
	for _, bound := range latency.Bounds {
		result.BoundsMs = append(result.BoundsMs, float64(bound)/float64(time.Millisecond))
	}
	return respond(result, err)
}
