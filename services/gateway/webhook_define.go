package gateway

import (
	"cmp"
	"context"
	"net/url"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/admin"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/redact"
	"github.com/waybill-mq/waybill/pkg/scope"
)

const (
	maxURL       = 2048              // bytes
	maxBackoffMs = 30 * 24 * 3600000 // 30 days
)

// set creates or replaces a webhook.
func (h *webhookManager) set(ctx context.Context, q protocol.WebhookSetRequest) (protocol.WebhookSecret, error) {
	none := protocol.WebhookSecret{}
	if err := checkWebhook(q.Name, &q.WebhookSpec); err != nil {
		return none, err
	}
	if err := h.checkOrdering(ctx, &q); err != nil {
		return none, err
	}
	if q.Replace {
		return h.replace(ctx, q)
	}
	secret, keys, err := h.secretOf(&q)
	if err != nil {
		return none, err
	}
	all, err := h.store.all(ctx)
	if err != nil {
		return none, err
	}
	if slices.ContainsFunc(all, func(d *webhookDoc) bool { return d.Name == q.Name }) {
		return none, protocol.Errorf(protocol.CodeConflict, "webhook %s already exists: replace it or choose another name", q.Name)
	}
	if len(all) >= maxWebhooks {
		return none, protocol.Errorf(protocol.CodeLimitExceeded, "the limit of %d webhooks is reached: remove one first", len(all))
	}
	now := time.Now().UTC()
	d := &webhookDoc{
		Webhook: protocol.Webhook{Name: q.Name, WebhookSpec: q.WebhookSpec, CreatedAt: now, UpdatedAt: now},
		Keys:    keys,
	}
	if err := h.store.write(ctx, d); err != nil {
		return none, err
	}
	h.log.Info("webhook created", "webhook", d.Name, "revision", d.Revision)
	return protocol.WebhookSecret{Webhook: d.redacted(), Secret: secret}, nil
}

// checkOrdering returns CONFLICT if the webhook's type contradicts another subscriber of its queue. The
// registry enforces the same rule, but gateways subscribe in the background and can only log its refusal.
func (h *webhookManager) checkOrdering(ctx context.Context, q *protocol.WebhookSetRequest) error {
	if q.Type == "" || q.ObserverID != "" {
		return nil
	}
	requested := protocol.Ordering{Type: protocol.TypeConcurrent}
	if q.Type == protocol.TypeFIFO {
		requested.Type = protocol.TypeFIFO
	}
	ownName, group := "webhook:"+q.Name, cmp.Or(q.Group, defaultGroup(q.Name))
	if q.Topic == "" {
		ownName, group = scope.SubscriptionName(ownName, q.Execution), ""
	}
	for list := (protocol.SubscriptionsRequest{Execution: q.Execution, Topic: q.Topic}); ; {
		page, err := admin.New(h.nc).Subscriptions(ctx, list)
		for i := range page.Subscriptions {
			sub := &page.Subscriptions[i]
			if sub.Route == q.Route && sub.Group == group && sub.Name != ownName && requested.Conflicts(sub.Ordering()) {
				return protocol.Errorf(protocol.CodeConflict, "type %s conflicts with the ordering that worker %q set on %s: omit the type, or stop that worker first",
					q.Type, sub.WorkerName, sub.Queue)
			}
		}
		if err != nil || !page.More {
			return err
		}
		list.Offset += len(page.Subscriptions)
	}
}

// secretOf returns a new webhook's secret and the keys to store. If the webhook uses a secret file,
// secretOf only verifies the file.
func (h *webhookManager) secretOf(q *protocol.WebhookSetRequest) (string, []webhookKey, error) {
	if q.SecretFile != "" {
		if q.Secret != "" {
			return "", nil, protocol.Errorf(protocol.CodeInvalidArgs, "secret and secret_file are mutually exclusive: set at most one")
		}
		_, err := h.secrets.keys(q.SecretFile)
		return "", nil, err
	}
	secret, err := newSecret(q.Secret)
	return secret, []webhookKey{{Secret: secret}}, err
}

func (h *webhookManager) replace(ctx context.Context, q protocol.WebhookSetRequest) (protocol.WebhookSecret, error) {
	none := protocol.WebhookSecret{}
	if q.Secret != "" {
		return none, protocol.Errorf(protocol.CodeInvalidArgs, "cannot set a secret when replacing a webhook: rotate the secret instead")
	}
	d, err := h.store.read(ctx, q.Name)
	if err != nil {
		return none, err
	}
	if q.Revision != 0 && q.Revision != d.Revision {
		return none, protocol.Errorf(protocol.CodeConflict, "webhook %s is at revision %d, not %d: read it and replace it again", q.Name, d.Revision, q.Revision)
	}
	secret := "" // the secret is kept unless the old or new definition uses a secret file
	if q.SecretFile != "" || d.SecretFile != "" {
		if secret, d.Keys, err = h.secretOf(&q); err != nil {
			return none, err
		}
	}
	d.WebhookSpec, d.UpdatedAt = q.WebhookSpec, time.Now().UTC()
	if err := h.store.write(ctx, d); err != nil {
		return none, err
	}
	h.log.Info("webhook replaced", "webhook", d.Name, "revision", d.Revision)
	return protocol.WebhookSecret{Webhook: d.redacted(), Secret: secret}, nil
}

// rotate sets a new secret. The previous secret also signs calls for protocol.WebhookOverlap.
func (h *webhookManager) rotate(ctx context.Context, q protocol.WebhookRotateRequest) (protocol.WebhookSecret, error) {
	none := protocol.WebhookSecret{}
	secret, err := newSecret(q.Secret)
	if err != nil {
		return none, err
	}
	d, err := h.get(ctx, q.Name)
	if err != nil {
		return none, err
	}
	if d.SecretFile != "" {
		return none, protocol.Errorf(protocol.CodeInvalidArgs, "cannot rotate webhook %s: its secret is in the file %s on each gateway; add the new secret as the first line, and remove the old one once the receiver has switched", d.Name, d.SecretFile)
	}
	now := time.Now().UTC()
	previous := webhookKey{Secret: d.Keys[0].Secret, Until: now.Add(protocol.WebhookOverlap)}
	d.Keys, d.UpdatedAt = []webhookKey{{Secret: secret}, previous}, now
	if err := h.store.write(ctx, d); err != nil {
		return none, err
	}
	h.log.Info("webhook secret rotated", "webhook", d.Name, "revision", d.Revision)
	return protocol.WebhookSecret{Webhook: d.redacted(), Secret: secret}, nil
}

func (h *webhookManager) show(ctx context.Context, q protocol.WebhookRequest) (protocol.Webhook, error) {
	d, err := h.get(ctx, q.Name)
	if err != nil {
		return protocol.Webhook{}, err
	}
	return d.redacted(), nil
}

func (h *webhookManager) remove(ctx context.Context, q protocol.WebhookRequest) (protocol.Empty, error) {
	d, err := h.get(ctx, q.Name)
	if err == nil {
		err = h.store.remove(ctx, d)
	}
	if err == nil {
		h.log.Info("webhook removed", "webhook", d.Name)
	}
	return protocol.Empty{}, err
}

func (h *webhookManager) get(ctx context.Context, name string) (*webhookDoc, error) {
	if err := scope.CheckToken(name); err != nil {
		return nil, err
	}
	return h.store.read(ctx, name)
}

func (h *webhookManager) list(ctx context.Context, q protocol.WebhooksRequest) (protocol.WebhooksPage, error) {
	page := protocol.WebhooksPage{Webhooks: []protocol.Webhook{}}
	if q.Limit <= 0 || q.Limit > maxWebhooks {
		q.Limit = maxWebhooks
	}
	all, err := h.store.all(ctx)
	for _, d := range all {
		if d.Name <= q.After {
			continue
		}
		if page.More = len(page.Webhooks) == q.Limit; page.More {
			break
		}
		page.Webhooks = append(page.Webhooks, d.redacted())
	}
	return page, err
}

// checkWebhook validates a webhook and converts its route or topic to canonical form.
func checkWebhook(name string, w *protocol.WebhookSpec) error {
	if err := scope.CheckToken(name); err != nil {
		return err
	}
	if err := checkURL(w.URL); err != nil {
		return err
	}
	if err := checkSource(w); err != nil {
		return err
	}
	if w.Retention != "" && w.Topic == "" {
		return protocol.Errorf(protocol.CodeInvalidArgs, "retention applies only to a webhook of a topic: omit it")
	}
	if err := cmp.Or(w.Retention.Validate(), checkSecretFile(w.SecretFile)); err != nil {
		return err
	}
	for _, n := range []struct {
		field      string
		value, max int64
	}{
		{"concurrency", int64(w.Concurrency), protocol.MaxConcurrency},
		{"max_retries", int64(w.MaxRetries), protocol.MaxMaxRetries},
		{"backoff_ms", w.BackoffMs, maxBackoffMs},
		{"timeout_ms", w.TimeoutMs, protocol.DefaultTimeoutMs},
	} {
		if n.value < 0 || n.value > n.max {
			return protocol.Errorf(protocol.CodeInvalidArgs, "invalid %s %d: must be from 1 to %d, or omitted for the default", n.field, n.value, n.max)
		}
	}
	switch w.Type {
	case "", protocol.TypeConcurrent, protocol.TypeStandard, protocol.TypeFIFO:
		return nil
	default:
		return protocol.Errorf(protocol.CodeInvalidArgs, "invalid type %.64q: must be %s or %s", w.Type, protocol.TypeStandard, protocol.TypeFIFO)
	}
}

// checkURL rejects URLs that cannot receive a POST or that would expose credentials in listings.
func checkURL(text string) error {
	u, err := url.Parse(text)
	switch {
	case len(text) > maxURL:
		return protocol.Errorf(protocol.CodeInvalidArgs, "url is too long: %d bytes, the limit is %d", len(text), maxURL)
	case err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Hostname() == "":
		return protocol.Errorf(protocol.CodeInvalidArgs, "invalid url: must be an HTTP or HTTPS URL, such as https://example.com/hook")
	case u.User != nil:
		return protocol.Errorf(protocol.CodeInvalidArgs, "url must not contain user credentials, because webhook listings show it: verify the signature instead")
	case redact.IsMasked(text):
		return protocol.Errorf(protocol.CodeInvalidArgs, "the url was copied from redacted output: replace each %s with the real value", redact.Mask)
	case u.Fragment != "":
		return protocol.Errorf(protocol.CodeInvalidArgs, "url must not contain a fragment (#), because it is never sent to the server")
	}
	return nil
}

func checkSource(w *protocol.WebhookSpec) (err error) {
	if err := scope.CheckReserved(w.Execution + w.Topic); err != nil { // only one of them is set in a valid webhook
		return err
	}
	switch {
	case w.Topic == "" && w.Execution != "" && w.Route != "" && w.ObserverID+w.Group == "":
		w.Route, err = scope.Route(w.Execution, w.Route)
		return err
	case w.Topic == "" || w.Execution+w.Route != "" || w.ObserverID != "" && w.Group != "":
		return protocol.Errorf(protocol.CodeInvalidArgs, "invalid webhook source: set either execution and route, or topic with at most one of observer_id and group")
	}
	if w.Topic, err = scope.Topic(w.Topic); err != nil {
		return err
	}
	if w.ObserverID != "" {
		return scope.CheckObserver(w.ObserverID)
	}
	if w.Group != "" {
		return scope.CheckGroup(w.Group)
	}
	return nil
}
