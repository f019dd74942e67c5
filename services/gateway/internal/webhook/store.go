// Package webhook stores webhook definitions and delivers their messages as signed HTTP requests.
package webhook

import (
	"cmp"
	"context"
	"log/slog"
	"net/url"
	"slices"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/security/secretref"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/redact"
	"github.com/waybill-mq/waybill/services/gateway/internal/egress"
)

const maxURL = 2048 // bytes

// Options configures a Store.
type Options struct {
	// SecretsDir is the directory of secret files. If it is empty, webhooks cannot use secret files.
	SecretsDir string
	Targets    *egress.Policy // decides which hosts webhooks may call
	Logger     *slog.Logger
}

// Store validates and stores the webhook definitions that all gateways share. It is safe for
// concurrent use.
type Store struct {
	bucket  bucket
	secrets keyring
	targets *egress.Policy
	nc      *nats.Conn
	log     *slog.Logger
}

// Open returns a Store on the webhook bucket, which it creates if necessary.
func Open(ctx context.Context, nc *nats.Conn, o Options) (*Store, error) {
	b, err := openBucket(ctx, nc, o.Logger)
	if err != nil {
		return nil, err
	}
	return &Store{bucket: b, secrets: keyring{secretref.ForWebhooks(o.SecretsDir)}, targets: o.Targets, nc: nc, log: o.Logger}, nil
}

// Set creates or replaces a webhook. A replacement whose URL is the masked form of the stored one keeps
// the stored URL, so that a client can read a webhook, change an option and write it back.
func (s *Store) Set(ctx context.Context, q wire.WebhookSetRequest) (wire.Webhook, error) {
	none := wire.Webhook{}
	if q.Replace && redact.IsMasked(q.URL) {
		d, err := s.get(ctx, q.Name)
		if err != nil {
			return none, err
		}
		if q.URL == d.redacted().URL {
			q.URL, q.Revision = d.URL, cmp.Or(q.Revision, d.Revision)
		}
	}
	if err := checkWebhook(q.Name, &q.WebhookSpec); err != nil {
		return none, err
	}
	if err := s.checkTarget(ctx, q.URL); err != nil {
		return none, err
	}
	if err := s.checkOrdering(ctx, &q); err != nil {
		return none, err
	}
	if q.Replace {
		return s.replace(ctx, q)
	}
	if err := s.secrets.check(q.Secret); err != nil {
		return none, err
	}
	all, err := s.bucket.all(ctx)
	if err != nil {
		return none, err
	}
	if slices.ContainsFunc(all, func(d *record) bool { return d.Name == q.Name }) {
		return none, protocol.Errorf(protocol.CodeConflict, "webhook %s already exists: replace it or choose another name", q.Name)
	}
	if len(all) >= maxWebhooks {
		return none, protocol.Errorf(protocol.CodeLimitExceeded, "the limit of %d webhooks is reached: remove one first", len(all))
	}
	now := meshtime.Now()
	d := &record{Name: q.Name, WebhookSpec: q.WebhookSpec, CreatedAt: now}
	d.setSecret(q.Secret, now)
	if err := s.bucket.write(ctx, d); err != nil {
		return none, err
	}
	s.log.Info("webhook created", "webhook", d.Name, "revision", d.Revision)
	return d.redacted(), nil
}

// checkTarget returns FORBIDDEN if this gateway would refuse to call a URL.
func (s *Store) checkTarget(ctx context.Context, target string) error {
	u, err := url.Parse(target)
	if err != nil {
		return withoutURL(err)
	}
	return s.targets.Check(ctx, u.Hostname())
}

// checkOrdering returns CONFLICT if the webhook's ordering options conflict with those of
// another subscriber of its queue. The registry enforces the same rule, but gateways subscribe in
// the background, so they could only log the registry's error instead of returning it to the
// caller.
func (s *Store) checkOrdering(ctx context.Context, q *wire.WebhookSetRequest) error {
	own := wire.Subscription{QueueOptions: wire.NormalizeOptions(q.QueueOptions, kindOf(&q.WebhookSpec))}
	requested := own.Ordering()
	if requested == (protocol.QueueOptions{}) || q.ObserverID != "" {
		return nil
	}
	ownName, group := wire.WebhookPrefix+q.Name, cmp.Or(q.Group, defaultGroup(q.Name))
	if q.Topic == "" {
		ownName, group = scope.SubscriptionName(ownName, q.Execution), ""
	}
	others, err := admin.AllSubscriptions(ctx, s.nc, wire.SubscriptionsRequest{Execution: q.Execution, Topic: q.Topic})
	for i := range others {
		sub := &others[i]
		if sub.Route == q.Route && sub.Group == group && sub.Name != ownName && wire.OptionsConflict(requested, sub.Ordering()) {
			return protocol.Errorf(protocol.CodeConflict, "(%s) conflicts with the ordering that worker %q set on %s: omit the conflicting option, or stop that worker first",
				requested.Describe(), sub.WorkerName, sub.Queue)
		}
	}
	return err
}

func (s *Store) replace(ctx context.Context, q wire.WebhookSetRequest) (wire.Webhook, error) {
	none := wire.Webhook{}
	if q.Secret != "" {
		return none, protocol.Errorf(protocol.CodeInvalidArgs, "cannot set a secret when replacing a webhook: rotate the secret instead")
	}
	d, err := s.bucket.read(ctx, q.Name)
	if err != nil {
		return none, err
	}
	if q.Revision != 0 && q.Revision != d.Revision {
		return none, protocol.Errorf(protocol.CodeConflict, "webhook %s is at revision %d, not %d: read it and replace it again", q.Name, d.Revision, q.Revision)
	}
	d.WebhookSpec, d.UpdatedAt = q.WebhookSpec, meshtime.Now()
	if err := s.bucket.write(ctx, d); err != nil {
		return none, err
	}
	s.log.Info("webhook replaced", "webhook", d.Name, "revision", d.Revision)
	return d.redacted(), nil
}

// Rotate sets a new secret. For the duration wire.WebhookOverlap, calls are signed with both
// the new and the previous secret.
func (s *Store) Rotate(ctx context.Context, q wire.WebhookRotateRequest) (wire.Webhook, error) {
	none := wire.Webhook{}
	if err := s.secrets.check(q.Secret); err != nil {
		return none, err
	}
	d, err := s.get(ctx, q.Name)
	if err != nil {
		return none, err
	}
	d.setSecret(q.Secret, meshtime.Now())
	if err := s.bucket.write(ctx, d); err != nil {
		return none, err
	}
	s.log.Info("webhook secret rotated", "webhook", d.Name, "revision", d.Revision)
	return d.redacted(), nil
}

// Show returns a webhook without its secret, or NOT_FOUND.
func (s *Store) Show(ctx context.Context, q wire.WebhookRequest) (wire.Webhook, error) {
	d, err := s.get(ctx, q.Name)
	if err != nil {
		return wire.Webhook{}, err
	}
	return d.redacted(), nil
}

// Remove deletes a webhook. The messages in its queue are kept.
func (s *Store) Remove(ctx context.Context, q wire.WebhookRequest) (protocol.Empty, error) {
	d, err := s.get(ctx, q.Name)
	if err == nil {
		err = s.bucket.remove(ctx, d)
	}
	if err == nil {
		s.log.Info("webhook removed", "webhook", d.Name)
	}
	return protocol.Empty{}, err
}

func (s *Store) get(ctx context.Context, name string) (*record, error) {
	if err := scope.CheckToken(name); err != nil {
		return nil, err
	}
	return s.bucket.read(ctx, name)
}

// List returns the page of webhooks after q.After, sorted by name.
func (s *Store) List(ctx context.Context, q wire.WebhooksRequest) (wire.WebhooksPage, error) {
	page := wire.WebhooksPage{Webhooks: []wire.Webhook{}}
	if q.Limit <= 0 || q.Limit > maxWebhooks {
		q.Limit = maxWebhooks
	}
	all, err := s.bucket.all(ctx)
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
func checkWebhook(name string, w *wire.WebhookSpec) error {
	if err := cmp.Or(scope.CheckToken(name), checkURL(w.URL)); err != nil {
		return err
	}
	if err := checkSource(w); err != nil {
		return err
	}
	if w.Concurrency < 0 || w.Concurrency > protocol.MaxConcurrency {
		return protocol.Errorf(protocol.CodeInvalidArgs, "invalid concurrency %d: must be from 1 to %d, or omitted for the default", w.Concurrency, protocol.MaxConcurrency)
	}
	if w.TimeoutMs > protocol.DefaultTimeoutMs {
		return protocol.Errorf(protocol.CodeInvalidArgs, "invalid timeout_ms %d: must be from 1 to %d for a webhook", w.TimeoutMs, protocol.DefaultTimeoutMs)
	}
	kind := kindOf(w)
	w.Serial = cmp.Or(w.Serial, wire.NormalizeOptions(w.QueueOptions, kind).Serial)
	return w.Validate(kind)
}

// kindOf returns the kind of a webhook's subscription.
func kindOf(w *wire.WebhookSpec) protocol.Kind {
	if w.Topic != "" {
		return protocol.KindObserve
	}
	return protocol.KindWork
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
	case secretref.Contains(text):
		return protocol.Errorf(protocol.CodeInvalidArgs, "url must not contain a secret reference, because a changed url could send the secret anywhere: verify the signature instead")
	case u.Fragment != "":
		return protocol.Errorf(protocol.CodeInvalidArgs, "url must not contain a fragment (#), because it is never sent to the server")
	}
	return nil
}

func checkSource(w *wire.WebhookSpec) (err error) {
	if err := scope.CheckReserved(w.Execution + w.Topic); err != nil { // a valid webhook sets only one of Execution and Topic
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
