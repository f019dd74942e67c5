package webhook

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"strconv"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Webhook calls are signed according to the Standard Webhooks specification.
const (
	secretPrefix   = "whsec_"
	minSecretBytes = 24
	maxSecretBytes = 64
)

// secretKey decodes a secret into an HMAC key. The error does not include the secret.
func secretKey(secret string) ([]byte, error) {
	encoded, prefixed := strings.CutPrefix(secret, secretPrefix)
	key, err := base64.StdEncoding.DecodeString(encoded)
	if !prefixed || err != nil || len(key) < minSecretBytes || len(key) > maxSecretBytes {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "invalid secret: must be %s followed by %d to %d bytes in base64, or a reference such as {file:NAME}", secretPrefix, minSecretBytes, maxSecretBytes)
	}
	return key, nil
}

// signatures returns the webhook-signature header, with one signature per unexpired key.
func signatures(keys []signingKey, id string, at time.Time, payload []byte) (string, error) {
	var all []string
	for _, k := range keys {
		if !k.Until.IsZero() && at.After(k.Until) {
			continue
		}
		key, err := secretKey(k.Secret)
		if err != nil {
			return "", err
		}
		mac := hmac.New(sha256.New, key)
		mac.Write([]byte(id + "." + strconv.FormatInt(at.Unix(), 10) + "."))
		mac.Write(payload)
		all = append(all, "v1,"+base64.StdEncoding.EncodeToString(mac.Sum(nil)))
	}
	return strings.Join(all, " "), nil
}
