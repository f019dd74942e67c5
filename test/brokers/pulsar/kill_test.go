//go:build integration

package pulsar_test

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// The broker is killed repeatedly under load. Every confirmed message must be handled or
// dead-lettered, and no retry may be early.
func TestBrokerKill_LosesNoConfirmedMessage(t *testing.T) {
	t.Parallel()
	p := newFixture(t, live.StartPulsar(t), loadDelayMs)
	l := harness.StartLoad(t, p.mesh, "kill", loadDelayMs*time.Millisecond)
	l.Progress(100)
	for kill := range harness.Rounds(t, 3, harness.Kills(t)) {
		l.Fault(func() {
			p.server.Kill(t)
			p.server.Start(t)
		})
		t.Logf("recovered from kill %d", kill+1)
	}
	l.Finish()
}

func TestMeshKill_LosesNoConfirmedMessage(t *testing.T) {
	p := newFixture(t, live.SharedPulsar(t), loadDelayMs)
	l := harness.StartLoad(t, p.mesh, "mesh", loadDelayMs*time.Millisecond)
	l.Progress(100)
	for range harness.Rounds(t, 3, 20) {
		l.Fault(func() {
			p.mesh.Kill()
			p.mesh.Restart()
		})
	}
	l.Finish()
}

const loadDelayMs = 500 // retry delay of the load tests

// Startup must fail with a specific error if the broker is unreachable, or if the namespace is
// missing or has a message TTL.
func TestStartup_FailsOnUnusableBroker(t *testing.T) {
	t.Parallel()
	server := live.SharedPulsar(t)
	acts := server.Namespace(t)
	server.Admin(t, "POST", "namespaces/"+live.Tenant+"/"+acts+"/messageTTL", 60, nil)
	at := func(url, admin string) []string {
		return []string{"--config", harness.WriteConfig(t, fmt.Sprintf("adapter: {name: pulsar, config: {url: %q, admin_url: %q}}\n", url, admin))}
	}
	const unreachable = "pulsar://token:s3cret@127.0.0.1:1"
	for want, args := range map[string][]string{
		"broker pulsar at pulsar://127.0.0.1:1 cannot be reached: dial tcp 127.0.0.1:1: connect: connection refused; start it, or correct url": at(unreachable, server.AdminURL()),
		"connect: connection refused; start it, or correct admin_url":                                                                          at(server.URL(), "http://127.0.0.1:1"),
		"does not respond as Pulsar": at(strings.Replace(server.AdminURL(), "http:", "pulsar:", 1), server.AdminURL()),
		"message TTL":                harness.OnPulsar(t, server, acts, loadDelayMs),
		"public/nobody":              harness.OnPulsar(t, server, "nobody", loadDelayMs),
	} {
		up := harness.Up(t, filepath.Join(t.TempDir(), "data"), args...)
		if code := up.Exit(harness.Timeout); code == 0 || !strings.Contains(up.Output(), want) || strings.Contains(up.Output(), "s3cret") {
			t.Errorf("got exit code %d and output %q, want a failure with %s", code, up.Output(), want)
		}
	}
}
