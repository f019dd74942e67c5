//go:build integration

package skew_test

import (
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/test/harness"
)

func TestLevel4_StatusNamesNextRelease(t *testing.T) {
	dir, _ := unpack(t, level4Data)
	url, _ := startSecured(t, level4Build(t), dir)
	expect(t, harness.Current, url, "next: upgrade to Waybill 0.3.0 (commit ", "mesh", "upgrade", "status")
}

// The baseline would redeliver a snoozed message at once, and the worker would not learn why.
func TestLevel4_WorkerHoldsSnoozedMessage(t *testing.T) {
	dir, _ := unpack(t, level4Data)
	url, _ := startSecured(t, harness.Baseline(t), dir)
	b := harness.Current
	checkSnooze := func(wantWarning bool) {
		t.Helper()
		run(t, b, url, "pub", "queue", "new/poll", "x")
		snoozeOnce := "cd " + t.TempDir() + "; test -e seen || { touch seen; echo snooze 100ms >&2; exit 75; }"
		got := b.Run(t, url, "work", "new/poll", "--max-retries", "1", "--count", "2", "--exec", snoozeOnce)
		if !strings.Contains(got.Stderr, "attempt 1 of 1: acknowledged") || strings.Contains(got.Stderr, "cannot snooze") != wantWarning {
			t.Errorf("got %+v, want an acknowledgment of the first attempt, with a warning: %v", got, wantWarning)
		}
	}
	checkSnooze(true)
	run(t, b, url, "mesh", "upgrade", "finalize")
	checkSnooze(false)
}
