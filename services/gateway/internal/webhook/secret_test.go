package webhook

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/security/secretref"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

func TestKeyring_ValidatesReferencedSecrets(t *testing.T) {
	padded := secretA + strings.Repeat("\n", secretref.MaxBytes-len(secretA))
	for name, c := range map[string]struct {
		text    string
		keys    int
		wantErr string
	}{
		"two secrets":    {text: secretA + "\r\n\n " + secretB, keys: 2},
		"at size limit":  {text: padded, keys: 1},
		"over the limit": {text: padded + secretB, wantErr: "larger than 16384 bytes"},
		"empty":          {text: "\n", wantErr: "is empty"},
		"too many":       {text: strings.Repeat(secretA+"\n", maxSecretLines+1), wantErr: "invalid secret in {file:f}"},
		"malformed":      {text: secretA + "!", wantErr: "invalid secret in {file:f}"},
	} {
		dir := t.TempDir()
		if err := os.WriteFile(filepath.Join(dir, "f"), []byte(c.text), 0o600); err != nil {
			t.Fatal(err)
		}
		keys, err := keyring{secretref.ForWebhooks(dir)}.resolve(signingKey{Secret: "{file:f}"})
		text := fmt.Sprint(err)
		if len(keys) != c.keys || !strings.Contains(text, c.wantErr) || strings.Contains(text, secretA) || strings.Contains(text, dir) {
			t.Errorf("%s: got %d keys and %v, want %d keys and %q without secret or path", name, len(keys), err, c.keys, c.wantErr)
		}
	}
}

func TestKeyring_OmitsOnlyUnresolvablePreviousKey(t *testing.T) {
	r, d := keyring{secretref.ForWebhooks(t.TempDir())}, &record{}
	d.setSecret("{file:removed}", time.Now())
	_, err := r.keysOf(d)
	wantCode(t, "current key", err, protocol.CodeInvalidArgs)
	d.setSecret(secretA, time.Now())
	if keys, err := r.keysOf(d); err != nil || len(keys) != 1 || d.SecretRef != "" {
		t.Errorf("after rotation: got %v, %v and reference %q, want only the new key", keys, err, d.SecretRef)
	}
}

func TestSignatures_MatchSpecificationAndSkipExpiredKeys(t *testing.T) {
	const want = "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE="
	at := time.Unix(1614265330, 0)
	keys := []signingKey{{Secret: secretA}, {Secret: secretA, Until: at}, {Secret: secretB, Until: at.Add(-time.Second)}}
	got, err := signatures(keys, "msg_p5jXN8AQM9LWM0D4loKWxJek", at, []byte(`{"test": 2432232314}`))
	if err != nil || got != want+" "+want {
		t.Errorf("got %q, %v, want %q twice", got, err, want)
	}
}
