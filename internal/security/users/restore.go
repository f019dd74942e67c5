package users

import (
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/storage/kvdoc"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Restore copies the entries of a backed-up users bucket, by key, into the existing bucket. An empty
// value is a deleted entry.
//
// An existing user is replaced or removed only if the backup knows one of its credentials. Otherwise
// its credentials are newer than the backup and stay valid, as they would with Store.Seed.
func Restore(ctx context.Context, js jetstream.JetStream, entries map[string][]byte) error {
	kv, err := js.KeyValue(ctx, Bucket)
	if err != nil {
		return unavailable(err)
	}
	isKnown := func(c wire.Credential) bool {
		return len(entries[ownerKey+c.Key])+len(entries[ownerKey+c.TokenHash]) > 0
	}
	// Owner entries sort first, so a user's credentials are valid as soon as its record is written.
	for _, key := range slices.Sorted(maps.Keys(entries)) {
		if name, isUser := strings.CutPrefix(key, userKey); isUser {
			existing, err := (&Store{bucket: kvdoc.Bucket{KV: kv, Unavailable: unavailable}}).Get(ctx, name)
			if err == nil && !slices.ContainsFunc(existing.Credentials, isKnown) {
				continue
			}
			if protocol.CodeOf(err) == protocol.CodeUnavailable {
				return err
			}
		}
		if len(entries[key]) == 0 {
			err = kv.Delete(ctx, key)
		} else {
			_, err = kv.Put(ctx, key, entries[key])
		}
		if err != nil {
			return unavailable(err)
		}
	}
	return nil
}
