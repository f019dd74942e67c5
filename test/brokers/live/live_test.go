//go:build integration

package live

import (
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"go.uber.org/goleak"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// A killed RabbitMQ restarts with the same addresses and data, and is removed when the test ends.
// For the other brokers, their drivers' fault tests cover this behavior.
func TestServer_RestartsAfterKill(t *testing.T) {
	var r *RabbitMQ
	var dir string
	t.Run("Lifecycle", func(t *testing.T) {
		r = StartRabbitMQ(t, "consumer_timeout = 60000")
		dir = r.dir
		at := r.VirtualHost(t)
		name := at[strings.LastIndex(at, "/")+1:]
		address := r.Address()
		r.Kill(t)
		if isListening(address) {
			t.Errorf("%s still accepts connections", address)
		}
		if lock, err := net.ListenPacket("udp", address); err == nil { // see porttest.Reserve
			lock.Close()
			t.Errorf("%s is not reserved", address)
		}
		r.Start(t)
		if r.Address() != address || !isListening(address) {
			t.Errorf("got address %s after the restart, want %s", r.Address(), address)
		}
		var hosts []struct{ Name string }
		r.Admin(t, http.MethodGet, "/api/vhosts", nil, &hosts)
		if len(hosts) != 2 || hosts[0].Name != name && hosts[1].Name != name {
			t.Errorf("got virtual hosts %v after the restart, want the test's to survive", hosts)
		}
		if out := r.Control(t, "environment"); !strings.Contains(out, "{consumer_timeout,60000}") {
			t.Errorf("consumer_timeout was not applied")
		}
	})
	if isListening(r.Address()) {
		t.Error("the broker outlived its test")
	}
	if _, err := os.Stat(filepath.Join(dir, "mnesia")); !os.IsNotExist(err) {
		t.Errorf("the data directory was not removed: %v", err)
	}
}

// isListening reports whether a TCP connection to address succeeds.
func isListening(address string) bool {
	conn, err := net.Dial("tcp", address)
	if err != nil {
		return false
	}
	conn.Close()
	return true
}

func TestServer_ReportsStartFailure(t *testing.T) {
	r, err := rabbitMQ.new(t.TempDir(), "BROKER_CONFIG=no_such_setting = 1")
	if err != nil {
		t.Fatal(err)
	}
	if err := r.start(); err == nil || !strings.Contains(err.Error(), "no_such_setting") {
		t.Errorf("got %v, want an error that names the invalid setting", err)
	}
}

// After a kill, the script must report readiness of the new broker, not of the killed one.
func TestScript_RestartsAfterKill(t *testing.T) {
	r, err := rabbitMQ.new(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	defer r.run(t, "stop")
	for range 2 {
		at, _, _ := strings.Cut(r.run(t, "start"), "\n")
		if _, address, _ := strings.Cut(at, "@"); !isListening(address) {
			t.Errorf("the script reported %s, but nothing is listening there", at)
		}
		r.run(t, "kill")
	}
}
