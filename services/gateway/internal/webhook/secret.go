package webhook

import (
	"strings"
	"time"

	"github.com/waybill-mq/waybill/internal/security/secretref"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// maxSecretLines limits the secrets that one reference can provide.
const maxSecretLines = 4

// keyring turns stored signing keys into usable ones. The value of a reference has one secret per
// line, and calls are signed with all of them, which allows rotation. It is read for every call, so
// a change to a file takes effect immediately.
type keyring struct{ secrets secretref.Resolver }

// check returns INVALID_ARGS unless secret is a valid secret, or a reference to valid secrets.
func (r keyring) check(secret string) error {
	if secret == "" {
		return protocol.Errorf(protocol.CodeInvalidArgs,
			"secret is required, because no reply contains one: generate it with `echo whsec_$(openssl rand -base64 32)`, or give a reference such as {file:NAME}")
	}
	_, err := r.resolve(signingKey{Secret: secret})
	return err
}

// keysOf returns a webhook's signing keys. It omits a previous key whose reference can no longer be
// resolved, because removing the file revokes that key.
func (r keyring) keysOf(d *record) ([]signingKey, error) {
	var all []signingKey
	for _, stored := range d.Keys {
		keys, err := r.resolve(stored)
		if err != nil && stored.Until.IsZero() {
			return nil, err
		}
		all = append(all, keys...)
	}
	return all, nil
}

// resolve returns the keys that a stored key stands for. Errors never include a secret.
func (r keyring) resolve(stored signingKey) ([]signingKey, error) {
	if !secretref.Contains(stored.Secret) {
		_, err := secretKey(stored.Secret)
		return []signingKey{stored}, err
	}
	text, err := r.secrets.Resolve(stored.Secret)
	if err != nil {
		return nil, err
	}
	var keys []signingKey
	for secret := range strings.FieldsSeq(text) {
		if _, err := secretKey(secret); err != nil || len(keys) == maxSecretLines {
			return nil, protocol.Errorf(protocol.CodeInvalidArgs, "invalid secret in %s: must have 1 to %d lines, each %s followed by %d to %d bytes in base64",
				stored.Secret, maxSecretLines, secretPrefix, minSecretBytes, maxSecretBytes)
		}
		keys = append(keys, signingKey{Secret: secret, Until: stored.Until})
	}
	return keys, nil
}

// setSecret makes secret, a secret or a reference, the current signing key. The key that it replaces
// stays valid for wire.WebhookOverlap.
func (d *record) setSecret(secret string, now time.Time) {
	keys := []signingKey{{Secret: secret}}
	if len(d.Keys) > 0 {
		keys = append(keys, signingKey{Secret: d.Keys[0].Secret, Until: now.Add(wire.WebhookOverlap)})
	}
	d.Keys, d.SecretRef, d.UpdatedAt = keys, "", now
	if secretref.Contains(secret) {
		d.SecretRef = secret
	}
}
