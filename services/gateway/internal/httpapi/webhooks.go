package httpapi

import (
	"cmp"
	"context"
	"net/http"

	"github.com/danielgtaylor/huma/v2"
	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
)

type webhookInput struct {
	Name string `path:"name" doc:"The webhook's name."`
}

type webhookAddInput struct{ Body NewWebhook }

// NewWebhook is the request body that creates a webhook.
type NewWebhook struct {
	Name string `json:"name" doc:"[A-Za-z0-9_-]{1,64}"`
	wire.WebhookSpec

	Secret string `json:"secret,omitempty" doc:"Required. The signing secret: whsec_ followed by 24 to 64 bytes in base64, or a reference that each gateway resolves: {file:NAME} or {env:WAYBILL_WEBHOOK_SECRET_NAME}."`
}

type webhookReplaceInput struct {
	Name     string `path:"name" doc:"The webhook's name."`
	Revision uint64 `query:"revision" doc:"Replace the webhook only if it is at this revision."`
	Body     wire.WebhookSpec
}

type webhookRotateInput struct {
	Name string `path:"name" doc:"The webhook's name."`
	Body *NewSecret
}

// NewSecret is the request body that rotates a webhook's secret.
type NewSecret struct {
	Secret string `json:"secret,omitempty" doc:"Required. The new secret: whsec_ followed by 24 to 64 bytes in base64, or a reference that each gateway resolves: {file:NAME} or {env:WAYBILL_WEBHOOK_SECRET_NAME}."`
}

// registerWebhooks registers the operations on webhooks. They send NATS requests instead of using
// this gateway's webhook store, so that changes are recorded in the audit log.
func registerWebhooks(api huma.API, nc *nats.Conn) {
	tags := []string{"webhooks"}
	addCall(api, nc, wire.OpWebhooks, huma.Operation{
		OperationID: "list-webhooks", Method: http.MethodGet, Path: "/webhooks", Tags: tags, Summary: "List webhooks, ordered by name",
	}, func(in *Page) wire.WebhooksRequest {
		return wire.WebhooksRequest{After: in.After, Limit: in.Limit}
	})
	addCall(api, nc, wire.OpWebhookSet, huma.Operation{
		OperationID: "add-webhook", Method: http.MethodPost, Path: "/webhooks", Tags: tags, DefaultStatus: http.StatusCreated,
		Summary: "Create a webhook that delivers messages by HTTP POST", Description: "The caller supplies the signing secret. No response contains it.",
	}, func(in *webhookAddInput) wire.WebhookSetRequest {
		return wire.WebhookSetRequest{Name: in.Body.Name, WebhookSpec: in.Body.WebhookSpec, Secret: in.Body.Secret}
	})
	addCall(api, nc, wire.OpWebhookShow, huma.Operation{
		OperationID: "show-webhook", Method: http.MethodGet, Path: "/webhooks/{name}", Tags: tags, Summary: "Show a webhook",
	}, func(in *webhookInput) wire.WebhookRequest {
		return wire.WebhookRequest{Name: in.Name}
	})
	addCall(api, nc, wire.OpWebhookSet, huma.Operation{
		OperationID: "replace-webhook", Method: http.MethodPut, Path: "/webhooks/{name}", Tags: tags,
		Summary: "Replace a webhook's definition and keep its secret",
	}, func(in *webhookReplaceInput) wire.WebhookSetRequest {
		return wire.WebhookSetRequest{Name: in.Name, WebhookSpec: in.Body, Replace: true, Revision: in.Revision}
	})
	addOperation(api, wire.OpWebhookRemove.Role, huma.Operation{
		OperationID: "remove-webhook", Method: http.MethodDelete, Path: "/webhooks/{name}", Tags: tags,
		Summary: "Remove a webhook and keep the messages in its queue",
	}, func(ctx context.Context, in *webhookInput) (*empty, error) {
		_, err := mesh.Call(ctx, nc, wire.OpWebhookRemove, wire.WebhookRequest{Name: in.Name})
		return nil, err
	})
	addCall(api, nc, wire.OpWebhookRotate, huma.Operation{
		OperationID: "rotate-webhook-secret", Method: http.MethodPost, Path: "/webhooks/{name}/rotate", Tags: tags,
		Summary: "Rotate a webhook's secret; both secrets sign calls for one day",
	}, func(in *webhookRotateInput) wire.WebhookRotateRequest {
		return wire.WebhookRotateRequest{Name: in.Name, Secret: cmp.Or(in.Body, &NewSecret{}).Secret}
	})
}
