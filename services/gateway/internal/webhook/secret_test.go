package webhook

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

func TestSecretFiles_ValidateContents(t *testing.T) {
	padded := secretA + strings.Repeat("\n", maxSecretFile-len(secretA))
	for name, c := range map[string]struct {
		text    string
		keys    int
		wantErr string
	}{
		"two secrets":    {text: secretA + "\r\n\n " + secretB, keys: 2},
		"at size limit":  {text: padded, keys: 1},
		"over the limit": {text: padded + secretB, wantErr: "larger than 4096 bytes"},
		"empty":          {text: "\n", wantErr: "is empty"},
		"too many":       {text: strings.Repeat(secretA+"\n", maxSecretLines+1), wantErr: "invalid secret file"},
		"malformed":      {text: secretA + "!", wantErr: "invalid secret file"},
	} {
		dir := t.TempDir()
		if err := os.WriteFile(filepath.Join(dir, "f"), []byte(c.text), 0o600); err != nil {
			t.Fatal(err)
		}
		keys, err := secretFiles(dir).keys("f")
		text := fmt.Sprint(err)
		if len(keys) != c.keys || !strings.Contains(text, c.wantErr) || strings.Contains(text, secretA) || strings.Contains(text, dir) {
			t.Errorf("%s: got %d keys and %v, want %d keys and %q without secret or path", name, len(keys), err, c.keys, c.wantErr)
		}
	}
}

func TestCheckSecretFile_RefusesPaths(t *testing.T) {
	for _, name := range []string{"..", "../x", "a/b", `a\b`, ".hidden", strings.Repeat("a", maxSecretName+1)} {
		wantCode(t, name, checkSecretFile(name), protocol.CodeInvalidArgs)
	}
	wantCode(t, "plain name", checkSecretFile("Bills_v1.2-a"), "")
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
