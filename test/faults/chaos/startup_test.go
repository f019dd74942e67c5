//go:build integration

package chaos_test

import (
	"regexp"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/testkit/porttest"
	"github.com/waybill-mq/waybill/test/harness"
)

var workerExpiredLog = regexp.MustCompile("expired after keepalive timeout")

// The error must contain the NATS address but not its password.
func TestService_FailsToStartWithoutNATS(t *testing.T) {
	t.Parallel()
	address := porttest.Address(t)
	var all []*harness.Process
	for _, service := range harness.Services {
		all = append(all, harness.Service(t, service, "--nats", "nats://me:secret@"+address, "--wait", "1s"))
	}
	for i, p := range all {
		if code := p.Exit(harness.Timeout); code != 1 || !strings.Contains(p.Output(), address) || strings.Contains(p.Output(), "secret") {
			t.Errorf("%s exited with code %d:\n%s", harness.Services[i], code, p.Output())
		}
	}
}

// Two instances with the same name would take each other's work, so the second waits for the first
// to exit.
func TestService_InstanceNameIsExclusive(t *testing.T) {
	t.Parallel()
	m := harness.StartSeparate(t, nil)
	for _, service := range harness.Services {
		wantCheck(t, 0, "", service, "--nats", m.URL, "--name", service+"-1")
	}
	wantCheck(t, 1, "no dlq dlq-2 is ready", "dlq", "--nats", m.URL, "--name", "dlq-2")
	second := harness.Service(t, "retry", "--nats", m.URL, "--name", "retry-1", "--drain-timeout", "1ms")
	if code := second.Exit(harness.Timeout); code != 1 || !strings.Contains(second.Output(), "CONFLICT") {
		t.Errorf("got exit code %d, want 1 with CONFLICT:\n%s", code, second.Output())
	}
	third := harness.Service(t, "retry", "--nats", m.URL, "--name", "retry-1")
	third.AwaitOutput(regexp.MustCompile("waiting for the other instance to stop"))
	m.Instance("retry-1").End()
	third.AwaitOutput(regexp.MustCompile("msg=serving"))
	third.Terminate()
	if code := third.Exit(harness.Timeout); code != 0 {
		t.Errorf("got exit code %d, want 0", code)
	}
	wantCheck(t, 1, "no retry is ready", "retry", "--nats", m.URL)
}

// wantCheck runs a service with --check and verifies its exit code and output.
func wantCheck(t *testing.T, code int, want, service string, args ...string) {
	t.Helper()
	p := harness.Service(t, service, append(args, "--check")...)
	if got := p.Exit(harness.Timeout); got != code || !strings.Contains(p.Output(), want) {
		t.Errorf("%s %v --check: got exit code %d, want %d with %q:\n%s", service, args, got, code, want, p.Output())
	}
}
