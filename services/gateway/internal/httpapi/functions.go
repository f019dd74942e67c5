package httpapi

import (
	"context"
	"net/http"

	"github.com/danielgtaylor/huma/v2"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/typed"
)

type functionsInput struct {
	Namespace string `query:"namespace" doc:"Filter by namespace."`
}

type functionInput struct {
	Namespace string `path:"namespace" doc:"The function's namespace, such as default."`
	Function  string `path:"function" doc:"The function's id."`
	RawBody   []byte
}

// functionOutput holds the unmodified output of a function.
type functionOutput struct {
	ContentType string `header:"Content-Type"`
	Body        []byte
}

func (s *workerAPI) registerFunctions(api huma.API) {
	addCall(api, s.nc, wire.OpFunctions, huma.Operation{
		OperationID: "list-functions", Method: http.MethodGet, Path: "/functions", Tags: []string{"functions"},
		Summary: "List the functions that workers serve",
	}, func(in *functionsInput) wire.FunctionsRequest {
		return wire.FunctionsRequest{Namespace: in.Namespace}
	})
}

func (s *publishAPI) registerCall(api huma.API) {
	bytes := map[string]*huma.MediaType{octets: {Schema: &huma.Schema{Type: huma.TypeString, Format: "binary"}}}
	addOperation(api, perFunction, huma.Operation{
		OperationID: "call-function", Method: http.MethodPost, Path: "/functions/{namespace}/{function}", Tags: []string{"functions"}, MaxBodyBytes: s.maxPayload,
		Summary: "Call a function", Description: "The request body is the function's input and the response body is its output. Both are passed unchanged. " +
			"A worker's function requires the role producer, and a built-in function the role of the equivalent operation.",
		Responses: map[string]*huma.Response{"200": {Description: "The function's output.", Content: bytes}},
	}, s.callFunction)
}

const octets = "application/octet-stream"

func (s *publishAPI) callFunction(ctx context.Context, in *functionInput) (*functionOutput, error) {
	ticket := mesh.TicketOf(ctx)
	ticket.Retire(0) // a function may be slow, or may itself send requests
	output, err := s.call(ctx, clientwire.FunctionSpec{Namespace: in.Namespace, ID: in.Function}, in.RawBody)
	if err != nil {
		return nil, err
	}
	if len(output) > maxUnchargedOutput && !ticket.Retire(len(output)) {
		return nil, protocol.Errorf(protocol.CodeUnavailable, "the function has run, but the gateway has no memory for its output of %d bytes: read earlier responses before sending more calls", len(output))
	}
	return &functionOutput{octets, output}, nil
}

// call calls a function that checkCall has permitted. Built-in functions run as the request's user.
func (s *publishAPI) call(ctx context.Context, f clientwire.FunctionSpec, input []byte) ([]byte, error) {
	if f.IsReserved() { // the input is JSON for the mesh, not a payload
		input = typed.TrimBOM(input)
	}
	user := callerOf(ctx)
	if user == nil {
		return s.client.Call(ctx, f.Namespace, f.ID, input)
	}
	if !f.IsReserved() {
		end, err := s.calls.begin(user)
		if err != nil {
			return nil, err
		}
		defer end()
		return s.client.Call(ctx, f.Namespace, f.ID, input)
	}
	if f.ID == clientwire.FunctionDefine {
		if err := checkDefineInput(ctx, input); err != nil {
			return nil, err
		}
	}
	return mesh.CallAs(ctx, s.nc, user.Name, clientwire.FunctionSubject(f.Namespace, f.ID), input)
}
