package httpapi

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"net/http"

	"github.com/danielgtaylor/huma/v2"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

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

func (s *queueAPI) registerEdit(api huma.API) {
	addOperation(api, operator, huma.Operation{
		OperationID: "edit-dead-letter", Metadata: perApplication(), Method: http.MethodPost, Path: "/dead-letters/{id}/edit", Tags: []string{"dead letters"}, MaxBodyBytes: s.nc.MaxPayload(),
		Summary:     "Change the payload of a dead letter",
		Description: "Set either `payload` or `patch`. The message keeps its id, headers, history and original payload. The response is the edited dead letter.",
	}, s.edit)
}

func (s *queueAPI) edit(ctx context.Context, in *editInput) (_ *response[protocol.DeadLetter], err error) {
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
