//go:build integration

package skew_test

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/natsauth"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

// The saved data is at the baseline's format level, where a rollback is still possible.
func TestNewFeatures_WaitForFinalize(t *testing.T) {
	dir, _ := unpack(t, savedData)
	b := harness.Current
	url, _ := startSecured(t, b, dir)
	checkSnooze := func(wantWarning bool) {
		t.Helper()
		run(t, b, url, "pub", "queue", "new/poll", "x")
		snoozeOnce := "cd " + t.TempDir() + "; test -e seen || { touch seen; echo snooze 100ms >&2; exit 75; }"
		got := b.Run(t, url, "work", "new/poll", "--max-retries", "1", "--count", "2", "--exec", snoozeOnce)
		if !strings.Contains(got.Stderr, "attempt 1 of 1: acknowledged") || strings.Contains(got.Stderr, "cannot snooze") != wantWarning {
			t.Errorf("got %+v, want an acknowledgment of the first attempt, with a warning: %v", got, wantWarning)
		}
	}
	file := filepath.Join(t.TempDir(), "part.yaml")
	must(t, os.WriteFile(file, []byte("queue_configs: {configured: {group_rate_limit: 10/1s}}"), 0o600))
	commands := []string{
		"queue define named --group-concurrency 2",
		"queue define new/defined --rate-limit 10/1s,burst=2",
		"config apply " + file,
		"webhook add limited https://hook.invalid/ --queue new/hook --group-concurrency 2",
		"work new/worked --group-concurrency 2 --count 1",
	}
	run(t, b, url, "pub", "queue", "new/worked", "x")
	for _, command := range commands {
		if got := b.Run(t, url, strings.Fields(command)...); got.Code == 0 || !strings.Contains(got.Stderr, "UNSUPPORTED") || !strings.Contains(got.Stderr, "finalize") {
			t.Errorf("%s: got %+v, want UNSUPPORTED until the upgrade is finalized", command, got)
		}
	}
	checkSnooze(true)
	checkApplication(t, url, dir, protocol.CodeUnsupported)
	run(t, b, url, "mesh", "upgrade", "finalize")
	for _, command := range commands {
		run(t, b, url, strings.Fields(command)...)
	}
	checkSnooze(false)
	checkApplication(t, url, dir, "")
}

func checkApplication(t *testing.T, url, dir string, want protocol.Code) {
	t.Helper()
	c, err := client.Connect(t.Context(), url, client.Auth(natsauth.Options{NKey: filepath.Join(dir, "admin.nk")}),
		client.Application("shop", map[string]protocol.QueueOptions{"*/shop.s": {}}))
	must(t, err)
	_, err = c.WorkAll(t.Context(), "shop.s", func(context.Context, *client.Delivery) error { return nil })
	if protocol.CodeOf(err) != want {
		t.Errorf("an application's worker got %v, want the code %q", err, want)
	}
	must(t, c.Close(t.Context()))
}
