package admin

import (
	"context"

	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// SetWebhook creates a webhook, or replaces it if q.Replace is set.
func (c *Client) SetWebhook(ctx context.Context, q protocol.WebhookSetRequest) (protocol.Webhook, error) {
	return mesh.Request[protocol.Webhook](ctx, c.nc, protocol.SubjectWebhookSet, q)
}

// Webhook returns a webhook without its secret, or NOT_FOUND.
func (c *Client) Webhook(ctx context.Context, q protocol.WebhookRequest) (protocol.Webhook, error) {
	return mesh.Query[protocol.Webhook](ctx, c.nc, protocol.SubjectWebhookShow, q)
}

// Webhooks returns one page of webhooks, sorted by name.
func (c *Client) Webhooks(ctx context.Context, q protocol.WebhooksRequest) (protocol.WebhooksPage, error) {
	return mesh.Query[protocol.WebhooksPage](ctx, c.nc, protocol.SubjectWebhooks, q)
}

// RotateWebhook gives a webhook a new signing secret.
func (c *Client) RotateWebhook(ctx context.Context, q protocol.WebhookRotateRequest) (protocol.Webhook, error) {
	return mesh.Request[protocol.Webhook](ctx, c.nc, protocol.SubjectWebhookRotate, q)
}

// RemoveWebhook removes a webhook and keeps the messages in its queue.
func (c *Client) RemoveWebhook(ctx context.Context, q protocol.WebhookRequest) (protocol.Empty, error) {
	return mesh.Request[protocol.Empty](ctx, c.nc, protocol.SubjectWebhookRemove, q)
}

// AllWebhooks returns all webhooks after q.After, sorted by name.
func (c *Client) AllWebhooks(ctx context.Context, q protocol.WebhooksRequest) ([]protocol.Webhook, error) {
	all := []protocol.Webhook{}
	for {
		page, err := requestPage(ctx, c.Webhooks, q)
		if err != nil {
			return nil, err
		}
		all = append(all, page.Webhooks...)
		if !page.More || len(page.Webhooks) == 0 {
			return all, nil
		}
		q.After = all[len(all)-1].Name
	}
}
