package httpapi

import (
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"io"
	"net/http"
	"time"

	"github.com/danielgtaylor/huma/v2"
	"github.com/danielgtaylor/huma/v2/adapters/humago"
	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// editAPI handles the operations that edit and import dead letters.
type editAPI struct {
	nc      *nats.Conn
	maxBody int64
}

// DeadLetterEdit is the body of an edit.
type DeadLetterEdit struct {
	Queue   string          `json:"queue,omitempty" minLength:"1" doc:"The dead letter's queue. Required if the message is dead-lettered in several queues."`
	Payload *string         `json:"payload,omitempty" doc:"The new payload in base64, which may be empty. Excludes patch."`
	Patch   json.RawMessage `json:"patch,omitempty" doc:"A JSON Patch (RFC 6902) for the current payload."`
	IfEdits *uint32         `json:"if_edits,omitempty" maximum:"4294967295" doc:"Fail with CONFLICT unless the dead letter was edited exactly this many times before."`
	DryRun  bool            `json:"dry_run,omitempty" doc:"Return the result without storing it."`
	Redrive bool            `json:"redrive,omitempty" doc:"Redrive the dead letter after the edit."`
}

type editInput struct {
	ID   string `path:"id" format:"uuid" doc:"The message's id."`
	Body DeadLetterEdit
}

func (s editAPI) register(api huma.API) {
	tags := []string{"dead letters"}
	addOperation(api, operator, huma.Operation{
		OperationID: "edit-dead-letter", Method: http.MethodPost, Path: "/dead-letters/{id}/edit", Tags: tags, MaxBodyBytes: s.maxBody,
		Summary:     "Change the payload of a dead letter",
		Description: "Set either `payload` or `patch`. The message keeps its id, headers, history and original payload. The response is the edited dead letter.",
	}, s.edit)
	addOperation(api, operator, huma.Operation{
		OperationID: "import-dead-letters", Method: http.MethodPost, Path: "/dead-letters/import", Tags: tags,
		Summary: "Store exported dead letters",
		Description: "The body has one dead letter per line and may have any length. A dead letter is skipped if its queue already has one with the same message id. " +
			"The import stops at the first invalid line, after storing the earlier ones.",
		RequestBody: &huma.RequestBody{Content: map[string]*huma.MediaType{
			"application/jsonl": {Schema: &huma.Schema{Type: huma.TypeString, Format: "binary"}},
		}},
	}, s.importLines)
}

func (s editAPI) edit(ctx context.Context, in *editInput) (_ *response[protocol.DeadLetter], err error) {
	b := &in.Body
	q := wire.DLQEditRequest{MessageID: in.ID, Patch: b.Patch, IfEdits: b.IfEdits, DryRun: b.DryRun, Redrive: b.Redrive, Actor: actorHTTP}
	if b.Payload != nil {
		if q.Payload, err = base64.StdEncoding.DecodeString(*b.Payload); err != nil {
			return nil, protocol.Errorf(protocol.CodeInvalidArgs, "invalid payload: %v; encode it in standard base64", err)
		}
	}
	if b.Queue != "" {
		if q.Queue, err = admin.QueueName(b.Queue); err != nil {
			return nil, err
		}
	}
	return respond(mesh.Call(ctx, s.nc, wire.OpDLQEdit, q))
}

// importInput streams the body of an import, which huma would otherwise read into memory.
type importInput struct {
	ctx        context.Context // of the request, without operationTimeout
	body       io.Reader
	controller *http.ResponseController
}

// Resolve implements huma.Resolver.
func (in *importInput) Resolve(ctx huma.Context) []error {
	_, w := humago.Unwrap(ctx)
	in.ctx, in.body, in.controller = ctx.Context(), ctx.BodyReader(), http.NewResponseController(w)
	return nil
}

// Read applies the server's read timeout to each read instead of the whole body.
func (in *importInput) Read(p []byte) (int, error) {
	if err := in.controller.SetReadDeadline(time.Now().Add(readTimeout)); err != nil {
		return 0, err
	}
	n, err := in.body.Read(p)
	// A deadline that passes while a batch is being stored would cancel the request.
	return n, cmp.Or(err, in.controller.SetReadDeadline(time.Time{}))
}

func (s editAPI) importLines(_ context.Context, in *importInput) (*response[admin.ImportResult], error) {
	if err := in.controller.SetWriteDeadline(time.Time{}); err != nil {
		return nil, err
	}
	result, err := admin.ImportDeadLetters(in.ctx, s.nc, in, actorHTTP)
	now := time.Now()
	return respond(result, cmp.Or(err, in.controller.SetReadDeadline(now.Add(readTimeout)), in.controller.SetWriteDeadline(now.Add(writeTimeout))))
}
