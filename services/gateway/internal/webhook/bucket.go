package webhook

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/storage/kvdoc"
	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/redact"
)

// maxWebhooks limits the number of webhooks, because each is a subscription on every gateway.
const maxWebhooks = 1000

// record is the stored form of a webhook.
type record struct {
	kvdoc.Header
	wire.Webhook
	// Keys lists the signing keys, newest first. It has two elements after a rotation.
	Keys []signingKey `json:"keys"`
}

// redacted returns the webhook for use in replies, with the secrets in its URL masked.
func (d *record) redacted() wire.Webhook {
	w := d.Webhook
	w.URL = redact.WebhookURL(w.URL)
	return w
}

type signingKey struct {
	Secret string    `json:"secret"`         // a secret or a reference
	Until  time.Time `json:"until,omitzero"` // expiry of a rotated key
}

// bucket provides access to the webhook bucket.
type bucket struct{ kvdoc.Bucket }

// openBucket opens the webhook bucket, which stores webhooks by name.
func openBucket(ctx context.Context, nc *nats.Conn, log *slog.Logger) (bucket, error) {
	js, err := jetstream.New(nc)
	if err != nil {
		return bucket{}, err
	}
	kv, err := layout.OpenBucket(ctx, js, layout.WebhooksBucket, log)
	return bucket{kvdoc.Bucket{KV: kv, Unavailable: bucketError}}, err
}

// read returns a webhook, or NOT_FOUND if it does not exist.
func (b bucket) read(ctx context.Context, name string) (*record, error) {
	entry, err := b.KV.Get(ctx, name)
	if errors.Is(err, jetstream.ErrKeyNotFound) {
		return nil, protocol.Errorf(protocol.CodeNotFound, "webhook %s not found (see `waybill webhook ls`)", name)
	}
	if err != nil {
		return nil, bucketError(err)
	}
	return decodeRecord(entry)
}

func decodeRecord(entry jetstream.KeyValueEntry) (*record, error) {
	d := &record{}
	if err := kvdoc.Unmarshal(entry.Value(), d); err != nil {
		return nil, err
	}
	d.Revision = entry.Revision()
	return d, nil
}

// write stores a webhook and updates d.Revision. It returns CONFLICT unless the stored revision
// equals d.Revision, which is 0 for a new webhook.
func (b bucket) write(ctx context.Context, d *record) error {
	revision, err := b.Put(ctx, d.Name, d, d.Revision)
	switch {
	case errors.Is(err, kvdoc.ErrConflict):
		return protocol.Errorf(protocol.CodeConflict, "webhook %s was modified concurrently: read it, and replace it if necessary", d.Name)
	case err != nil:
		return err
	}
	d.Revision = revision
	return nil
}

// remove deletes a webhook. It returns CONFLICT unless the stored revision equals d.Revision.
func (b bucket) remove(ctx context.Context, d *record) error {
	err := b.KV.Purge(ctx, d.Name, jetstream.LastRevision(d.Revision))
	if errors.Is(err, jetstream.ErrKeyRevisionMismatch) {
		return protocol.Errorf(protocol.CodeConflict, "webhook %s was modified concurrently: read it and remove it again", d.Name)
	}
	return bucketError(err)
}

// all returns the webhooks ordered by name.
func (b bucket) all(ctx context.Context) ([]*record, error) {
	all, err := kvdoc.List(ctx, b.Bucket, jetstream.AllKeys, decodeRecord)
	if err != nil && ctx.Err() != nil {
		return nil, protocol.Errorf(protocol.CodeTimeout, "timed out reading the webhook bucket")
	}
	slices.SortFunc(all, func(a, b *record) int { return strings.Compare(a.Name, b.Name) })
	return all, err
}

// bucketError converts a bucket error to UNAVAILABLE. It returns nil if err is nil.
func bucketError(err error) error {
	if err == nil {
		return nil
	}
	return protocol.Errorf(protocol.CodeUnavailable, "the webhook bucket is not responding (%v): check that NATS is running with JetStream, and try again", err)
}
