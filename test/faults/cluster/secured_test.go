//go:build integration

package cluster_test

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/cmd/waybill/setup"
	"github.com/waybill-mq/waybill/pkg/natsauth"
	"github.com/waybill-mq/waybill/test/harness"
)

// securedCluster is a cluster whose nodes have only the files that waybill init says they need.
type securedCluster struct {
	*harness.Nodes

	t       *testing.T
	dir     string // all files of waybill init
	nodeDir string
}

func newSecuredCluster(t *testing.T, proxied bool) *securedCluster {
	t.Helper()
	c := &securedCluster{t: t, dir: t.TempDir(), nodeDir: t.TempDir()}
	c.Nodes = harness.StartNodes(t, harness.NodeOptions{
		Manual: true, Secured: true, Proxied: proxied, Args: []string{"--config", filepath.Join(c.nodeDir, setup.ConfigFile)},
	})
	r := c.Run("init", "--dir", c.dir, "--host", "h1", "--host", "h2", "--host", "h3")
	const want = "--name n3 --cluster-listen 0.0.0.0:6222 --peers h1:6222,h2:6222,h3:6222 --cluster-advertise h3:6222 --advertise h3:4222"
	if r.Code != 0 || !strings.Contains(strings.ReplaceAll(r.Stdout, "'", ""), want) {
		t.Fatalf("waybill init: got %+v, want a command with %s", r, want)
	}
	for _, name := range setup.NodeFiles() {
		if err := os.Link(filepath.Join(c.dir, name), filepath.Join(c.nodeDir, name)); err != nil {
			t.Fatal(err)
		}
	}
	return c
}

// user runs `waybill user` as admin on n. args must start with a subcommand.
func (c *securedCluster) user(n *harness.Node, args ...string) harness.CommandResult {
	c.t.Helper()
	return c.admin(n, append([]string{"user"}, args...)...)
}

// admin runs a CLI command as admin on n.
func (c *securedCluster) admin(n *harness.Node, args ...string) harness.CommandResult {
	c.t.Helper()
	return c.Run(slices.Concat([]string{"--nats", n.URL, "--tlsca", filepath.Join(c.dir, setup.CAFile), "--nkey", filepath.Join(c.dir, setup.AdminKeyFile)}, args)...)
}

func (c *securedCluster) mustUser(n *harness.Node, args ...string) {
	c.t.Helper()
	if r := c.user(n, args...); r.Code != 0 {
		c.t.Fatalf("waybill user %v: got %+v, want success", args, r)
	}
}

func (c *securedCluster) logIn(n *harness.Node, keyFile string, extra ...nats.Option) (*nats.Conn, error) {
	c.t.Helper()
	options, err := natsauth.Options{NKey: filepath.Join(c.dir, keyFile), CA: filepath.Join(c.dir, setup.CAFile)}.NATS()
	if err != nil {
		c.t.Fatal(err)
	}
	nc, err := nats.Connect(n.URL, append(slices.Concat(options, extra), nats.Timeout(harness.Timeout), nats.NoReconnect())...)
	c.t.Cleanup(nc.Close)
	return nc, err
}

// awaitLogin returns a connection to n. A login may time out during an election, but it must never
// be refused.
func (c *securedCluster) awaitLogin(n *harness.Node, keyFile string, extra ...nats.Option) (nc *nats.Conn) {
	c.t.Helper()
	harness.Await(c.t, "a login with "+keyFile+" on "+n.Name, func() bool {
		var err error
		if nc, err = c.logIn(n, keyFile, extra...); errors.Is(err, nats.ErrAuthorization) {
			c.t.Fatalf("%s on %s: got %v, want a login", keyFile, n.Name, err)
		}
		return err == nil
	})
	return nc
}

func (c *securedCluster) checkLoginRefused(n *harness.Node, keyFile string) {
	c.t.Helper()
	harness.Await(c.t, "the refusal of "+keyFile+" on "+n.Name, func() bool {
		_, err := c.logIn(n, keyFile)
		if err == nil {
			c.t.Fatalf("%s on %s: got a login, want a refusal", keyFile, n.Name)
		}
		return errors.Is(err, nats.ErrAuthorization)
	})
}

// removeUser repeats the removal until it has succeeded, because a request may go to a node that has
// just been cut off.
func (c *securedCluster) removeUser(n *harness.Node, name string) {
	c.t.Helper()
	harness.Await(c.t, "the removal of "+name, func() bool {
		r := c.user(n, "rm", name)
		return r.Code == 0 || strings.Contains(r.Stderr, "user "+name+" does not exist")
	})
}

// checkPublishes publishes to many shards at once through n, with the CLI and with an HTTP batch. Some of
// the shards belong to a node that has just failed. On an overloaded machine the failover may outlast
// the default timeout, so only an earlier failure is an error.
func (c *securedCluster) checkPublishes(n *harness.Node) {
	c.t.Helper()
	timeout := time.Now().Add(24 * time.Second)
	var publishes sync.WaitGroup
	defer publishes.Wait()
	for _, route := range []string{"a", "b", "c"} {
		publishes.Go(func() {
			if r := c.admin(n, "pub", "queue", "cli-"+route, route, "hello"); r.Code != 0 && time.Now().Before(timeout) {
				c.t.Errorf("waybill pub during a failover: got %+v, want success", r)
			}
		})
	}
	messages := make([]string, 32)
	for i := range messages {
		messages[i] = fmt.Sprintf(`{"execution":"http-%d","route":"r"}`, i/2)
	}
	if got := c.post(n, "/api/v1/messages", `{"messages":[`+strings.Join(messages, ",")+`]}`); !strings.Contains(got, `"failed":0`) && time.Now().Before(timeout) {
		c.t.Errorf("HTTP batch during a failover: got %s, want no failed message", got)
	}
}

// post sends JSON to the gateway of n as admin, and returns the body of the response.
func (c *securedCluster) post(n *harness.Node, path, body string) string {
	c.t.Helper()
	ca, errCA := os.ReadFile(filepath.Join(c.dir, setup.CAFile))
	token, errToken := os.ReadFile(filepath.Join(c.dir, setup.AdminTokenFile))
	request, err := http.NewRequestWithContext(c.t.Context(), http.MethodPost, strings.Replace(n.HTTP, "http:", "https:", 1)+path, strings.NewReader(body))
	if err := errors.Join(errCA, errToken, err); err != nil {
		c.t.Fatal(err)
	}
	request.Header.Set("Authorization", "Bearer "+strings.TrimSpace(string(token)))
	request.Header.Set("Content-Type", "application/json")
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	transport := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}, DisableKeepAlives: true}
	response, err := transport.RoundTrip(request)
	if err != nil {
		c.t.Fatal(err)
	}
	defer response.Body.Close()
	reply, err := io.ReadAll(response.Body)
	if err != nil {
		c.t.Fatal(err)
	}
	return string(reply)
}

func TestSecuredCluster_UsersApplyToAllNodes(t *testing.T) {
	t.Parallel()
	c := newSecuredCluster(t, true)
	n1, n2, n3 := c.All[0], c.All[1], c.All[2]
	for _, n := range c.All {
		n.Start()
	}
	c.AwaitReady()
	c.mustUser(n1, "add", "alice", "--role", "worker", "--dir", c.dir)
	c.mustUser(n2, "add", "bob", "--role", "worker", "--dir", c.dir)
	alice, service := c.awaitLogin(n3, "alice.nk"), c.awaitLogin(n2, setup.ServiceKeyFile)
	harness.Await(t, "the announcement of the other nodes", func() bool { return len(alice.DiscoveredServers()) >= 2 })
	for _, url := range alice.DiscoveredServers() {
		if _, address, _ := strings.Cut(url, "://"); !strings.Contains(c.URL, address) {
			t.Errorf("got the announced address %s, want one of %s", address, c.URL)
		}
	}

	checkNoSystemAccess(t, c, n3)

	rotated := t.TempDir()
	oldBob := c.awaitLogin(n3, "bob.nk")
	c.mustUser(n1, "rotate", "bob", "--dir", rotated)
	harness.Await(t, "the disconnection of a rotated key", oldBob.IsClosed)
	c.checkLoginRefused(n2, "bob.nk")
	if err := os.Rename(filepath.Join(rotated, "bob.nk"), filepath.Join(c.dir, "bob.nk")); err != nil {
		t.Fatal(err)
	}

	c.removeUser(n1, setup.ServiceUser)
	harness.Await(t, "the disconnection of a removed user", service.IsClosed)

	n3.Isolate()
	c.awaitLogin(n1, "bob.nk")
	c.checkPublishes(n1)
	c.removeUser(n1, "alice")
	harness.Await(t, "the disconnection of a user from an isolated node", alice.IsClosed)
	var logins sync.WaitGroup
	for _, command := range []string{"cluster status", "pub queue e/r hello"} {
		logins.Go(func() {
			if r := c.admin(n3, strings.Fields(command)...); !strings.Contains(r.Stderr, "UNAVAILABLE") || !strings.Contains(r.Stderr, "only with a quorum") {
				t.Errorf("%s on an isolated node: got %+v, want UNAVAILABLE because of the quorum", command, r)
			}
		})
	}
	logins.Wait()
	if got := c.post(n3, "/console/session", "{}"); !strings.Contains(got, "quorum") {
		t.Errorf("console login on an isolated node: got %s, want a refusal because of the quorum", got)
	}
	c.Heal() // the return of n3 causes elections, during which it must not use its outdated replica
	c.checkLoginRefused(n3, "alice.nk")

	// A wiped node neither removes the users nor applies its users file again.
	n2.Wipe()
	n2.Start()
	n2.AwaitReady()
	c.awaitLogin(n2, "bob.nk")
	c.checkLoginRefused(n2, setup.ServiceKeyFile)
}

// checkNoSystemAccess checks that even the role service, which may use every subject, cannot reach
// the NATS system account with the token that selects it for the node's own key.
func checkNoSystemAccess(t *testing.T, c *securedCluster, n *harness.Node) {
	t.Helper()
	nc := c.awaitLogin(n, setup.ServiceKeyFile, nats.Token("system"))
	if _, err := nc.Request("$SYS.REQ.SERVER.PING.VARZ", nil, harness.Timeout); !errors.Is(err, nats.ErrNoResponders) {
		t.Errorf("request to the system account: got %v, want %v", err, nats.ErrNoResponders)
	}
}

func TestSecuredCluster_RejectsOtherNodes(t *testing.T) {
	c, other := newSecuredCluster(t, false), newSecuredCluster(t, false)
	member, intruder := c.All[0], c.All[1]
	member.Start()
	withoutAuth := harness.WriteConfig(t, "cluster_tls: {cert_file: "+filepath.Join(c.dir, setup.NodeCertFile)+
		", key_file: "+filepath.Join(c.dir, setup.NodeKeyFile)+", ca_file: "+filepath.Join(c.dir, setup.CAFile)+"}\n")
	for _, attempt := range []struct {
		args    []string
		refusal string // in the member's log
	}{
		{other.All[0].Args, `TLS route handshake error: .*(unknown authority|bad certificate|unknown certificate authority)`},
		{nil, `TLS route handshake error: .*does not look like a TLS handshake`},
		{[]string{"--config", withoutAuth}, `cluster name .*waybill.* does not match`},
	} {
		intruder.Args = attempt.args
		intruder.Start()
		member.AwaitOutput(regexp.MustCompile(attempt.refusal))
		intruder.Wipe()
	}
	if joined := regexp.MustCompile(`is up|connected to [1-9]`).FindString(member.Output()); joined != "" {
		t.Errorf("got %q in the member's output, want no peer", joined)
	}
}
