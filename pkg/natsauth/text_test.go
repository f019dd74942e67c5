package natsauth_test

import (
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/pkg/natsauth"
)

func TestFiles_MayHaveByteOrderMarkAndBlankLines(t *testing.T) {
	key := string(natsauth.FormatKey("alice", newSeed(t)))
	want := apply(t, natsauth.Options{NKey: writeFile(t, []byte(key))}).Nkey
	for _, start := range []string{"\uFEFF", "\n", "\uFEFF\r\n"} {
		o := natsauth.Options{NKey: writeFile(t, []byte(start+strings.ReplaceAll(key, "\n", "\r\n")))}
		if user, err := o.MeshUser(); user != "alice" || apply(t, o).Nkey != want {
			t.Errorf("%q: got the user %q, %v and the key %s, want alice and %s", start, user, err, apply(t, o).Nkey, want)
		}
		if got := apply(t, natsauth.Options{TokenFile: writeFile(t, []byte(start+"a token \r\n"))}).TokenHandler(); got != "a token " {
			t.Errorf("%q: got the token %q, want %q", start, got, "a token ")
		}
	}
}

func TestFromEnv_RefusesControlCharacter(t *testing.T) {
	t.Setenv("NATS_NKEY", "alice.nk\r")
	if _, err := natsauth.FromEnv(); err == nil || !strings.Contains(err.Error(), "NATS_NKEY: it contains a carriage return") {
		t.Errorf("got %v, want an error that names the variable and the character", err)
	}
}
