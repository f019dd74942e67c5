package httpapi

import (
	"bytes"
	"context"
	"io"
	"reflect"

	"github.com/danielgtaylor/huma/v2"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/security/admission"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/typed"
)

// inputMetadata is the key in huma.Operation.Metadata of the operation's input type.
const inputMetadata = "input"

// maxUnchargedOutput is the size up to which a function's output needs no room in the budget.
const maxUnchargedOutput = 64 << 10

var errNotAdmitted = protocol.Errorf(protocol.CodeUnavailable, "the gateway is busy with other requests; this one had no effect: try again with fewer concurrent requests")

// admitRequests returns middleware that runs each request, and writes its response, within an admission.Budget. It leaves
// out the publishes of a single message, which decode nothing and have a small response. limitBodies covers those.
func admitRequests(api huma.API) func(huma.Context, func(huma.Context)) {
	budget := admission.NewBudget()
	return func(ctx huma.Context, next func(huma.Context)) {
		op, user := ctx.Operation(), ""
		input, _ := op.Metadata[inputMetadata].(reflect.Type)
		if _, isRaw := input.FieldByName("RawBody"); isRaw && roleOf(op) != perFunction {
			next(ctx)
			return
		}
		if caller := callerOf(ctx.Context()); caller != nil {
			user = caller.Name
		}
		ticket, err := budget.Enter(op.OperationID, user, 0)
		request := &admittedRequest{humaContext: ctx, ctx: mesh.WithTicket(ctx.Context(), ticket), ticket: ticket, schemas: api.OpenAPI().Components.Schemas}
		if err == nil {
			defer ticket.Leave()
			if body, isJSON := input.FieldByName("Body"); isJSON {
				request.unread = body.Type
			} else {
				err = request.run(0)
			}
		}
		if p := problemOf(err); p != nil {
			_ = huma.WriteErr(api, ctx, p.Status, p.Detail, p) // fails only if the client has disconnected
			return
		}
		next(request)
	}
}

// admittedRequest is the huma.Context of a request that has entered the budget, and its body and response.
type admittedRequest struct {
	humaContext

	ctx     context.Context //nolint:containedctx // huma.Context requires it
	ticket  *admission.Ticket
	schemas huma.Registry
	unread  reflect.Type // of the JSON body, until that has been measured
	body    io.Reader
}

func (r *admittedRequest) run(structure int64) error {
	ctx, cancel := context.WithTimeout(r.ctx, maxBudgetWait)
	defer cancel()
	if r.ticket.Run(ctx, structure) != nil {
		return errNotAdmitted
	}
	return nil
}

// Context implements huma.Context.
func (r *admittedRequest) Context() context.Context { return r.ctx }

// Unwrap supports humago.Unwrap.
func (r *admittedRequest) Unwrap() huma.Context { return r.humaContext }

// BodyReader implements huma.Context.
func (r *admittedRequest) BodyReader() io.Reader {
	if r.unread == nil {
		return r.humaContext.BodyReader()
	}
	return r
}

// Read returns the JSON body, rewritten by parseBody, once the request may run, or else a *Problem. The middleware cannot
// read the body itself, because huma then sets a read deadline, which would cancel a request that has no more input.
func (r *admittedRequest) Read(p []byte) (int, error) {
	if r.unread != nil {
		data, err := r.admitBody()
		if err != nil {
			return 0, err
		}
		r.unread, r.body = nil, io.MultiReader(bytes.NewReader(data)) // which drops data at its end
	}
	return r.body.Read(p)
}

// admitBody reads and parses the body, and waits until the request may run.
func (r *admittedRequest) admitBody() ([]byte, error) {
	limit := r.Operation().MaxBodyBytes
	data, err := io.ReadAll(io.LimitReader(r.humaContext.BodyReader(), limit))
	if err != nil {
		return nil, err
	}
	isComplete := int64(len(data)) < limit // otherwise huma must read the whole limit to report it
	if isComplete {
		data = typed.TrimBOM(data)
	}
	structure, err := admission.Measure(data, r.unread)
	if err == nil {
		err = r.run(structure)
	}
	if err != nil {
		return nil, problemOf(err)
	}
	if isComplete {
		var problem *Problem
		if data, problem = parseBody(r.schemas, r.Operation(), data); problem != nil {
			return nil, problem
		}
	}
	return data, nil
}

// BodyWriter implements huma.Context.
func (r *admittedRequest) BodyWriter() io.Writer {
	return responseWriter{r.humaContext.BodyWriter(), r.ticket}
}

// responseWriter reports the size of a response before a slow reader can block it.
type responseWriter struct {
	to     io.Writer
	ticket *admission.Ticket
}

func (w responseWriter) Write(p []byte) (int, error) {
	w.ticket.Replying(len(p))
	return w.to.Write(p)
}

// payloadSkippingAPI registers one operation. Huma validates a body by decoding all of it into maps and slices, which
// must not include the payloads, because admission.Measure does not limit their structure.
type payloadSkippingAPI struct {
	huma.API

	input reflect.Type
}

// Unmarshal implements huma.API.
func (a payloadSkippingAPI) Unmarshal(contentType string, data []byte, into any) error {
	if _, isForValidation := into.(*any); isForValidation {
		body, _ := a.input.FieldByName("Body")
		data = admission.WithoutPayloads(data, body.Type)
	}
	return a.API.Unmarshal(contentType, data, into)
}

// Config returns the configuration of the API. Huma looks for this method, which is not part of huma.API.
func (a payloadSkippingAPI) Config() huma.Config {
	return a.API.(interface{ Config() huma.Config }).Config() //nolint:forcetypeassert,errcheck // huma.NewAPI provides it
}
