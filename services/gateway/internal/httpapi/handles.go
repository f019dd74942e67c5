package httpapi

import (
	"context"
	"net/http"

	"github.com/danielgtaylor/huma/v2"
	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// handleAPI handles the operations on one job or message, which its producer may use.
type handleAPI struct {
	nc         *nats.Conn
	onShutdown func(f func()) (stop func() bool)
}

// MessageHandle is the path parameter that identifies a job or a message to a route.
type MessageHandle struct {
	Handle string `path:"handle" doc:"The handle from the receipt of the publish."`
}

// check returns an error unless the handle is valid and the user may use its queue.
func (h *MessageHandle) check(ctx context.Context) error {
	queue, _, err := scope.ParseHandle(h.Handle)
	if err != nil {
		return err
	}
	return checkQueue(ctx, queue)
}

type handleStatusInput struct {
	MessageHandle

	WaitMs  int64 `query:"wait_ms" minimum:"0" maximum:"25000" doc:"How long to wait for the message to finish. Repeat the request until finished is true."`
	Payload bool  `query:"payload" doc:"Also return the payload of a message that is waiting, running or dead, unless it exceeds 256 KiB."`
}

func (s handleAPI) register(api huma.API) {
	tags := []string{"results"}
	addOperation(api, anyRole, huma.Operation{
		OperationID: "show-message-status", Method: http.MethodGet, Path: "/handles/{handle}", Tags: tags,
		Summary:     "Show a message's state, progress and result, or wait until it has finished",
		Description: "A finished message returns NOT_FOUND unless its queue has kept the result. Waiting returns INVALID_ARGS without the option result_ttl_ms.",
	}, s.show)
	addOperation(api, producer, huma.Operation{
		OperationID: "cancel-by-handle", Method: http.MethodPost, Path: "/handles/{handle}/cancel", Tags: tags,
		Summary: "Delete a message and stop its running handler", Description: "A message that has succeeded or is dead returns CONFLICT.",
	}, s.cancel)
}

func (s handleAPI) show(ctx context.Context, in *handleStatusInput) (*response[admin.MessageReport], error) {
	if err := in.check(ctx); err != nil {
		return nil, err
	}
	// The first request of a wait has a wait_ms too, so that a queue without results refuses it.
	status, err := longPoll(ctx, s.onShutdown, in.WaitMs, func(ctx context.Context, waitMs int64) (*protocol.MessageStatus, bool, error) {
		status, err := mesh.Call(ctx, s.nc, wire.OpMessageStatus, clientwire.MessageStatusRequest{Handle: in.Handle, WaitMs: max(waitMs, min(in.WaitMs, 1)), Payload: in.Payload})
		return &status, status.Finished, err
	})
	if err != nil {
		return nil, err
	}
	return respond(admin.ReportOf(status), nil)
}

func (s handleAPI) cancel(ctx context.Context, in *MessageHandle) (*response[protocol.MessageStatus], error) {
	if err := in.check(ctx); err != nil {
		return nil, err
	}
	return respond(mesh.RepeatInterrupted(func() (protocol.MessageStatus, error) {
		return mesh.Call(ctx, s.nc, wire.OpMessageCancel, clientwire.MessageCancelRequest{Handle: in.Handle, Actor: actorHTTP})
	}))
}
