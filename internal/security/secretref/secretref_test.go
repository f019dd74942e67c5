package secretref_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/security/secretref"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

func TestResolver_ReadsOnlyItsDirectoryAndPrefix(t *testing.T) {
	parent := t.TempDir()
	dir := filepath.Join(parent, "secrets")
	if err := os.MkdirAll(filepath.Join(dir, "sub"), 0o700); err != nil {
		t.Fatal(err)
	}
	for name, text := range map[string]string{
		"Bills_v1.2-a": "S3cret\r\n", "../outside": "S3cret", ".hidden": "S3cret", "sub/file": "S3cret",
		"empty": " \n", "large": strings.Repeat("S3cret", secretref.MaxBytes),
	} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for _, name := range []string{"WAYBILL_WEBHOOK_SECRET_A", "WAYBILL_BROKER_SECRET_A", "WAYBILL_WEBHOOK_SECRETS"} {
		t.Setenv(name, "S3cret")
	}
	r := secretref.ForWebhooks(dir)
	for _, reference := range []string{"{file:Bills_v1.2-a}", "{env:WAYBILL_WEBHOOK_SECRET_A}"} {
		if got, err := r.Resolve(reference); got != "S3cret" || err != nil {
			t.Errorf("%s: got %q, %v, want S3cret", reference, got, err)
		}
	}
	for want, references := range map[string][]string{
		"invalid secret reference": {
			"{file:../outside}", "{file:" + parent + "/outside}", "{file:sub/file}", `{file:sub\file}`, "{file:.hidden}", "{file:..}", "{file:}",
			"${file:empty}", "{file:empty}\n", "S3cret",
		},
		"--webhook-secrets directory": {"{file:absent}", "{file:sub}"},
		"is empty":                    {"{file:empty}"},
		"is larger than":              {"{file:large}"},
		"is not set":                  {"{env:WAYBILL_WEBHOOK_SECRET_B}"},
		"must start with WAYBILL_WEBHOOK_SECRET_": {"{env:WAYBILL_BROKER_SECRET_A}", "{env:WAYBILL_WEBHOOK_SECRETS}", "{env:UNSET}"},
	} {
		for _, reference := range references {
			got, err := r.Resolve(reference)
			text := fmt.Sprint(got, err)
			if protocol.CodeOf(err) != protocol.CodeInvalidArgs || !strings.Contains(text, want) || strings.Contains(text, "S3cret") || strings.Contains(text, parent) {
				t.Errorf("%s: got %q, want INVALID_ARGS with %q and without the secret or directory", reference, text, want)
			}
		}
	}
	t.Chdir(dir)
	if _, err := secretref.ForBrokers("").Resolve("{file:Bills_v1.2-a}"); !strings.Contains(fmt.Sprint(err), "--broker-secrets DIR") {
		t.Errorf("without a directory: got %v, want an error that names the flag", err)
	}
}
