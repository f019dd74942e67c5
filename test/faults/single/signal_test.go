//go:build integration

package single_test

import (
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/x/stopsignal"
	"github.com/waybill-mq/waybill/test/harness"
)

// On a second SIGINT, `waybill work` exits without waiting for its handlers.
func TestWorkCommand_SecondSignalRequeuesAndDeregisters(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	c := m.Connect()
	tree := newProcessTree(t)
	p := m.Spawn("work", "e", "r", "--drain-timeout", "10m", "--exec", tree.command)
	publish(t, c, "e", "r", nil)
	tree.awaitStart(t)
	p.Interrupt()
	harness.Await(t, "the worker to start draining", func() bool { return strings.Contains(m.Run("worker", "subscriptions").Stdout, "draining") })
	windowEnd := time.Now().Add(stopsignal.RepeatWindow)
	harness.Await(t, "the time for forwarded signals to pass", func() bool { return time.Now().After(windowEnd) })
	p.Terminate() // has no effect, or the exit code would be that of SIGTERM
	p.Interrupt()
	if code := p.Exit(harness.Timeout); code != 128+int(syscall.SIGINT) {
		t.Errorf("unexpected exit code %d:\n%s", code, p.Output())
	}
	tree.awaitExit(t)
	if q := m.Queue("e", "r"); q.Consumers != 0 || q.Ready != 1 || q.InFlight != 0 {
		t.Errorf("got %+v, want 1 ready message and no consumers", q)
	}
	if listed := m.Run("worker", "subscriptions").Stdout; !strings.Contains(listed, "no subscriptions") {
		t.Errorf("worker is still listed: %s", listed)
	}
}
