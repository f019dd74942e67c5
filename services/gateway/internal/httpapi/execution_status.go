package httpapi

import (
	"context"
	"net/http"
	"time"

	"github.com/danielgtaylor/huma/v2"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/security/access"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// The pause between the status requests of a waiting operation doubles within these bounds.
const (
	minStatusInterval = 25 * time.Millisecond
	maxStatusInterval = time.Second
)

// statusAPI handles the operation that waits for an execution.
type statusAPI struct {
	client     *client.Client
	onShutdown func(f func()) (stop func() bool)
}

type statusInput struct {
	Execution string `path:"execution" doc:"The execution's id."`
	WaitMs    int64  `query:"wait_ms" minimum:"0" maximum:"25000" doc:"How long to wait for the execution to finish. Repeat the request until finished is true."`
}

func (s statusAPI) register(api huma.API) {
	addOperation(api, anyRole, huma.Operation{
		OperationID: "show-execution-status", Method: http.MethodGet, Path: "/executions/{execution}/status", Tags: []string{"executions"},
		Summary: "Report whether an execution has finished and count its dead letters, or wait until it has finished",
	}, s.show)
}

func (s statusAPI) show(ctx context.Context, in *statusInput) (*response[protocol.ExecutionStatus], error) {
	if err := checkName(ctx, access.Execution, in.Execution); err != nil {
		return nil, err
	}
	waiting, cancel := context.WithTimeout(ctx, time.Duration(in.WaitMs)*time.Millisecond)
	defer cancel()
	defer s.onShutdown(cancel)()
	status, err := s.client.ExecutionStatus(ctx, in.Execution) // not limited by WaitMs, so that there is always a status
	for interval := minStatusInterval; err == nil && !status.Finished && mesh.Sleep(waiting, interval); interval = min(2*interval, maxStatusInterval) {
		next, err := s.client.ExecutionStatus(waiting, in.Execution)
		if err == nil { // a lasting error is returned by the caller's next request
			status = next
		}
	}
	return respond(status, err)
}
