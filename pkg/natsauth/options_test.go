package natsauth_test

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"
	"go.uber.org/goleak"

	"github.com/waybill-mq/waybill/pkg/natsauth"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func writeFile(t *testing.T, contents []byte) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "file")
	check(t, os.WriteFile(path, contents, 0o600))
	return path
}

func newSeed(t *testing.T) []byte {
	t.Helper()
	pair, err := nkeys.CreateUser()
	check(t, err)
	seed, err := pair.Seed()
	check(t, err)
	return seed
}

func apply(t *testing.T, o natsauth.Options) (applied nats.Options) {
	t.Helper()
	opts, err := o.NATS()
	check(t, err)
	for _, opt := range opts {
		check(t, opt(&applied))
	}
	return applied
}

func TestNATS_RejectsInvalidOptions(t *testing.T) {
	text, missing := writeFile(t, []byte("S3cret")), filepath.Join(t.TempDir(), "missing")
	for _, c := range []struct {
		options natsauth.Options
		want    string
	}{
		{natsauth.Options{Creds: text, NKey: text}, "set only one"},
		{natsauth.Options{User: "u", PasswordFile: text, TokenFile: text}, "set only one"},
		{natsauth.Options{User: "u"}, "must be set together"},
		{natsauth.Options{PasswordFile: text}, "must be set together"},
		{natsauth.Options{Cert: text}, "must be set together"},
		{natsauth.Options{Key: text}, "must be set together"},
		{natsauth.Options{Creds: missing}, "failed to read the --creds file"},
		{natsauth.Options{User: "u", PasswordFile: missing}, "failed to read the --password-file"},
		{natsauth.Options{TokenFile: writeFile(t, []byte("\n"))}, "is empty"},
		{natsauth.Options{Creds: writeFile(t, newSeed(t))}, "use --nkey"},
		{natsauth.Options{NKey: text}, "no valid user seed"},
		{natsauth.Options{CA: text}, "no PEM certificate"},
		{natsauth.Options{Cert: text, Key: text}, "failed to load --tlscert"},
	} {
		_, err := c.options.NATS()
		if protocol.CodeOf(err) != protocol.CodeInvalidArgs || !strings.Contains(err.Error(), c.want) || strings.Contains(err.Error(), "S3cret") {
			t.Errorf("%+v: got %v, want INVALID_ARGS with %q and without the file's contents", c.options, err, c.want)
		}
	}
}

func TestNATS_RereadsTokenAndKeepsLastReadable(t *testing.T) {
	file := writeFile(t, []byte("old\n"))
	token := apply(t, natsauth.Options{TokenFile: file}).TokenHandler
	got := token()
	check(t, os.WriteFile(file, []byte("new\r\n"), 0o600))
	got += "," + token()
	check(t, os.Remove(file))
	if got += "," + token(); got != "old,new,new" {
		t.Errorf("got tokens %q, want old,new,new", got)
	}
}

func TestNATS_SignsWithFirstKeyAfterFileIsReplaced(t *testing.T) {
	file := writeFile(t, natsauth.FormatKey("alice", newSeed(t)))
	applied := apply(t, natsauth.Options{NKey: file})
	check(t, os.WriteFile(file, natsauth.FormatKey("alice", newSeed(t)), 0o600))
	signature, err := applied.SignatureCB([]byte("nonce"))
	check(t, err)
	public, err := nkeys.FromPublicKey(applied.Nkey)
	check(t, err)
	check(t, public.Verify([]byte("nonce"), signature))
}

func TestMeshUser_ReadsFirstLineOfKeyFile(t *testing.T) {
	seed := newSeed(t)
	for file, want := range map[string]string{"": "", writeFile(t, seed): "", writeFile(t, natsauth.FormatKey("alice", seed)): "alice"} {
		if got, err := (natsauth.Options{NKey: file}).MeshUser(); got != want || err != nil {
			t.Errorf("got %q, %v, want %q", got, err, want)
		}
	}
}

func TestFromEnv_ReadsTheVariableInEachTag(t *testing.T) {
	for _, names := range [][]string{{"NATS_CREDS", "NATS_CA", "NATS_TLS_FIRST"}, {"NATS_NKEY", "NATS_CERT", "NATS_KEY"}, {"NATS_USER", "NATS_PASSWORD_FILE"}, {"NATS_TOKEN_FILE"}} {
		for _, name := range natsauth.EnvNames() {
			t.Setenv(name, "")
		}
		for _, name := range names {
			t.Setenv(name, "true")
		}
		o, err := natsauth.FromEnv()
		check(t, err)
		for field, value := range reflect.ValueOf(o).Fields() {
			if got, want := !value.IsZero(), os.Getenv(field.Tag.Get("env")) != ""; got != want {
				t.Errorf("with %v: %s is set: got %t, want %t", names, field.Name, got, want)
			}
		}
	}
	t.Setenv("NATS_TLS_FIRST", "maybe")
	if _, err := natsauth.FromEnv(); protocol.CodeOf(err) != protocol.CodeInvalidArgs {
		t.Errorf("got %v, want INVALID_ARGS", err)
	}
}

func TestExplain_RecognizesServerErrors(t *testing.T) {
	for cause, want := range map[error]string{
		nats.ErrAuthRevoked: "were revoked", errors.New("nats: User Authentication Revoked"): "were revoked",
		nats.ErrAuthExpired: "have expired", nats.ErrAccountAuthExpired: "account has expired",
		nats.ErrNoServers: "<nil>", fmt.Errorf("%w: %w", nats.ErrTLS, io.EOF): "<nil>",
	} {
		if got := fmt.Sprint(natsauth.Options{}.Explain(t.Context(), "nats://127.0.0.1:1", cause)); !strings.Contains(got, want) {
			t.Errorf("%v: got %q, want %q", cause, got, want)
		}
	}
}

func TestDeniedSubject_ParsesViolations(t *testing.T) {
	violation := func(text string) error {
		return fmt.Errorf("%w: Permissions Violation for %s", nats.ErrPermissionViolation, text)
	}
	for err, want := range map[error]string{
		violation(`Publish to "wb.v1.A"`):                  "wb.v1.A",
		violation(`Publish to "a\"b"`):                     `a"b`,
		violation(`Subscription to "a.>" using queue "q"`): "a.>",
		errors.New(`slow consumer on "a"`):                 "",
	} {
		if got, ok := natsauth.DeniedSubject(err); got != want || ok != (want != "") {
			t.Errorf("%v: got %q, %t, want %q", err, got, ok, want)
		}
	}
}
