//go:build integration

package deploy

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/test/harness"
)

const root = "../.."

func TestMain(m *testing.M) { harness.Main(m) }

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func read(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	must(t, err)
	return string(text)
}

// output runs a command that must succeed, and returns its standard output.
func output(t *testing.T, cmd *exec.Cmd) string {
	t.Helper()
	var stdout, stderr strings.Builder
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	if err := cmd.Run(); err != nil {
		t.Fatalf("%q: %v\n%s%s", cmd.Args, err, &stdout, &stderr)
	}
	return stdout.String()
}

// publish publishes a message from a container with the CLI.
func publish(t *testing.T, c *container, payload string) {
	t.Helper()
	must(t, c.exec("waybill", "pub", "queue", "run-1/parse", payload))
}

// consume expects that a container with the CLI receives a message.
func consume(t *testing.T, c *container, want string) {
	t.Helper()
	worker := harness.Program(t, "worker", c.command("waybill", "work", "run-1/parse", "--count", "1"))
	if code := worker.Exit(harness.Timeout); code != 0 || !strings.Contains(worker.Output(), want) {
		t.Fatalf("worker: got exit code %d and output %q, want 0 and %q", code, worker.Output(), want)
	}
}

// get requests a URL with a container's name, which stays in the Host header and the TLS handshake.
// It returns an error unless the status is 200.
func (n *network) get(url string, config *tls.Config, token string) (body string, err error) {
	transport := &http.Transport{
		TLSClientConfig: config, DisableKeepAlives: true,
		DialContext: func(ctx context.Context, _, address string) (net.Conn, error) {
			host, port, _ := strings.Cut(address, ":")
			if c := n.lookup(host); c != nil {
				host = c.address
			}
			return (&net.Dialer{}).DialContext(ctx, "tcp", net.JoinHostPort(host, port))
		},
	}
	request, err := http.NewRequestWithContext(n.t.Context(), http.MethodGet, url, http.NoBody)
	if err != nil {
		return "", err
	}
	if token != "" {
		request.Header.Set("Authorization", "Bearer "+token)
	}
	response, err := (&http.Client{Transport: transport, Timeout: harness.Timeout}).Do(request)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err == nil && response.StatusCode != http.StatusOK {
		err = fmt.Errorf("GET %s: %s: %s", url, response.Status, text)
	}
	return string(text), err
}

// scrape expects that a metrics URL reports the routers to a caller with the token, and to no other.
func (n *network) scrape(url, caFile, tokenFile string, routers int) {
	t := n.t
	t.Helper()
	config := &tls.Config{RootCAs: x509.NewCertPool(), MinVersion: tls.VersionTLS12}
	config.RootCAs.AppendCertsFromPEM([]byte(read(t, caFile)))
	if _, err := n.get(url, config, ""); err == nil || !strings.Contains(err.Error(), "401") {
		t.Errorf("without a token: got %v, want status 401", err)
	}
	want := fmt.Sprintf("\nwaybill_instances{service=\"router\"} %d\n", routers)
	// A scrape omits an instance that replies late, as one may on a busy machine.
	harness.Await(t, url+" reports"+want, func() bool {
		metrics, err := n.get(url, config, strings.TrimSpace(read(t, tokenFile)))
		must(t, err)
		return strings.Contains(metrics, want)
	})
}
