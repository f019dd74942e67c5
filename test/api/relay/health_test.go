//go:build integration

package relay_test

import (
	"fmt"
	"io"
	"net/http"
	"regexp"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/testkit/porttest"
	"github.com/waybill-mq/waybill/test/harness"
)

// awaitProbe waits until a probe returns the status and body in want.
func awaitProbe(t *testing.T, url, want string) {
	t.Helper()
	harness.Await(t, url+" returns "+want, func() bool {
		response, err := http.Get("http://" + url)
		if err != nil {
			return false
		}
		defer response.Body.Close()
		body, _ := io.ReadAll(response.Body)
		return fmt.Sprintf("%d %s", response.StatusCode, body) == want+"\n"
	})
}

// A session keeps the default_transaction_read_only of its role from the time of its login.
func TestRelay_RecoversFromReadOnlyDatabase(t *testing.T) {
	s := newSite(t)
	in := s.work("r")
	s.exec(`CREATE ROLE relay LOGIN PASSWORD 'p'; GRANT ALL ON waybill_outbox TO relay`)
	// A read-only primary passes the second URL's check of new connections.
	for _, parameters := range []string{"", "?target_session_attrs=primary"} {
		relay := s.startRelay("--database", "postgres://relay:p@"+s.postgres.Address+"/postgres"+parameters)
		s.exec(`ALTER ROLE relay SET default_transaction_read_only = on`)
		s.exec(`SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE usename = 'relay'`)
		s.insert("/queue/e/r", "during")
		relay.AwaitOutput(regexp.MustCompile("read.only"))
		s.exec(`ALTER ROLE relay RESET default_transaction_read_only`)
		in.want(t, "during")
		s.awaitRows()
		relay.Terminate()
		relay.Exit(harness.Timeout)
	}
}

func TestRelay_ReportsHealth(t *testing.T) {
	s, address := newSite(t), porttest.Address(t)
	setReadOnly := func(value string) {
		s.exec("ALTER SYSTEM SET default_transaction_read_only = " + value)
		s.exec("SELECT pg_reload_conf()")
	}
	s.postgres.Crash()
	s.db.Reset()
	s.mesh.Spawn("relay", "--database", s.url, "--health", address)
	awaitProbe(t, address+"/readyz", "503 starting")
	s.postgres.Start()
	awaitProbe(t, address+"/readyz", "200 ok")
	if got := s.mesh.Run("relay", "--database", s.url, "--health", address); !strings.Contains(got.Stderr, "INVALID_ARGS") {
		t.Errorf("with an address in use: got %+v, want INVALID_ARGS", got)
	}

	setReadOnly("on")
	awaitProbe(t, address+"/readyz", "503 cannot write to the outbox table: UNAVAILABLE")
	setReadOnly("off")
	awaitProbe(t, address+"/readyz", "200 ok")
	s.mesh.Kill()
	awaitProbe(t, address+"/readyz", "503 not connected to the mesh")
	awaitProbe(t, address+"/healthz", "200 ok")
}
