package live

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/waybill-mq/waybill/internal/testkit/porttest"
)

// kind describes how to run one kind of broker.
type kind struct {
	name      string   // used in messages
	script    string   // a file in deploy/brokers
	ports     []string // the script's port variables
	addresses int      // the number of addresses that the script prints

	mu      sync.Mutex
	running *server // the shared server
}

// new returns an unstarted server that stores its data in dir. The environment entries, such as
// HEAP=1g, are passed to the script.
func (k *kind) new(dir string, environment ...string) (*server, error) {
	script, err := findScript(k.script)
	if err != nil {
		return nil, err
	}
	s := &server{kind: k, script: script, dir: dir, environment: environment}
	for _, name := range k.ports {
		port, release, err := porttest.Reserve(context.Background())
		if err != nil {
			return nil, err
		}
		s.environment = append(s.environment, name+"="+strconv.Itoa(port))
		s.releasePorts = append(s.releasePorts, release)
	}
	return s, nil
}

// run starts a server that stops, and removes its data, when this process exits. The data is stored
// under parentDir, or the system's temporary directory if that is empty.
func (k *kind) run(parentDir string, environment ...string) (*server, error) {
	dir, err := os.MkdirTemp(parentDir, "waybill-"+strings.ToLower(k.name)+"-")
	if err != nil {
		return nil, err
	}
	s, err := k.new(dir, environment...)
	if err != nil {
		return nil, err
	}
	err = s.start()
	return s, err
}

// start starts a private server that the test may kill and restart. The config lines are added to
// its configuration.
func (k *kind) start(t testing.TB, config ...string) *server {
	t.Helper()
	s := k.newPrivate(t, config...)
	s.Start(t)
	return s
}

// newPrivate is like start, but returns the server unstarted.
func (k *kind) newPrivate(t testing.TB, config ...string) *server {
	t.Helper()
	s, err := k.new(t.TempDir(), "BROKER_CONFIG="+strings.Join(config, "\n"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("%s:\n%s", k.name, s.excerpt("log"))
		}
		if err := s.end(); err != nil {
			t.Errorf("ending %s: %v", k.name, err)
		}
	})
	return s
}

// shared returns the server shared by all tests in this process, starting it on first use.
func (k *kind) shared(t testing.TB) *server {
	t.Helper()
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.running == nil {
		s, err := k.run("")
		if err != nil {
			t.Fatalf("this test needs %s: %v", k.name, err)
		}
		k.running = s
	}
	return k.running
}

// findScript locates a script in deploy/brokers by searching upward from the working directory. It
// reads the script so that a change invalidates cached test results.
func findScript(name string) (string, error) {
	dir, err := os.Getwd()
	if err != nil {
		return "", err
	}
	for at := dir; ; at = filepath.Dir(at) {
		brokers := filepath.Join(at, "deploy", "brokers")
		script := filepath.Join(brokers, name)
		if _, err := os.ReadFile(script); err == nil {
			_, err := os.ReadFile(filepath.Join(brokers, "lib.sh"))
			return script, err
		}
		if at == filepath.Dir(at) {
			return "", fmt.Errorf("no directory above %s has deploy/brokers/%s", dir, name)
		}
	}
}
