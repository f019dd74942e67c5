//go:build integration

package polyglot_test

import (
	"bufio"
	"encoding/json"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/harness"
)

// failingURLs returns the URLs of a closed port, of a server with a malformed reply and of one with an untrusted certificate.
func failingURLs(t *testing.T) []string {
	t.Helper()
	malformed := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		conn, _, _ := http.NewResponseController(w).Hijack()
		io.WriteString(conn, "nonsense\r\n\r\n")
		conn.Close()
	}))
	t.Cleanup(malformed.Close)
	untrusted := httptest.NewTLSServer(http.NotFoundHandler())
	t.Cleanup(untrusted.Close)
	// A connection's local port is reserved, but nothing listens on it.
	conn, err := net.Dial("tcp", malformed.Listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	return []string{"http://" + conn.LocalAddr().String(), malformed.URL, untrusted.URL}
}

func TestTypeScript_FetchFailuresAreLoggedAndHaveDistinctCauses(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	c := m.Connect()
	if _, err := c.Define(t.Context(), "fetch", client.MaxRetries(1)); err != nil {
		t.Fatal(err)
	}
	for _, url := range failingURLs(t) {
		for _, function := range []string{"first", "second"} {
			harness.Publish(t, c, client.Job("fetch", "default", function), strconv.Quote(url))
		}
	}
	sdk := filepath.Join(filepath.Dir(harness.TypeScript(t, typescriptDriverSource)), "..", "src", "index.js")
	node := exec.CommandContext(t.Context(), "node", "testdata/fetch_failures.mjs", sdk, m.URL)
	node.Stderr = t.Output()
	stdout, _ := node.StdoutPipe()
	if err := node.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { node.Wait() })
	roots := regexp.MustCompile(`^TypeError: fetch failed: .*(ECONNREFUSED|HTTP/|certificate)`)
	lines := bufio.NewScanner(stdout)
	for range 6 {
		var line struct{ Message, Error, Stack string }
		if !lines.Scan() || json.Unmarshal(lines.Bytes(), &line) != nil || line.Message != "message is dead-lettered" || !roots.MatchString(line.Error) || line.Stack == "" {
			t.Fatalf("got the log line %q, want a failure with its root cause and stack", lines.Text())
		}
	}

	nc, err := nats.Connect(m.URL, nats.Timeout(harness.Timeout))
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()
	var reply wire.DLQCausesReply
	harness.Await(t, "six dead letters", func() bool {
		reply, err = admin.DeadLetterCauses(t.Context(), nc, wire.DLQCausesRequest{})
		return err == nil && reply.Total == 6
	})
	if len(reply.Causes) != 6 {
		t.Errorf("got the causes %+v, want three for each function", reply.Causes)
	}
	withFrame := 0
	for _, cause := range reply.Causes {
		letter, err := mesh.Call(t.Context(), nc, wire.OpDLQShow, wire.DLQShowRequest{MessageID: cause.Sample.MessageID})
		if err != nil || !strings.Contains(letter.Stack, "caused by") {
			t.Fatalf("got the dead letter %+v and %v, want a stack with the cause", letter, err)
		}
		if strings.Contains(letter.Stack, "fetch_failures.mjs") {
			withFrame++
		}
	}
	if withFrame < 3 {
		t.Errorf("got %d stacks with the handler's frame, want at least the three of the second function", withFrame)
	}
}
