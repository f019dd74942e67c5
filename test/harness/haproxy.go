package harness

import (
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/testkit/porttest"
	"github.com/waybill-mq/waybill/test/harness/repo"
)

// HAProxy is a load balancer with the documented configuration, in front of three nodes.
type HAProxy struct {
	URL string // the NATS URL for clients

	t     testing.TB
	admin string // HOST:PORT of the runtime API
}

// StartBalancedNodes starts a proxied cluster behind HAProxy. The addresses that the nodes announce to clients
// never respond.
func StartBalancedNodes(t testing.TB) (*Nodes, *HAProxy) {
	t.Helper()
	cmd, listen := haproxyCommand(t), porttest.Address(t)
	h := &HAProxy{URL: "nats://" + listen, t: t, admin: porttest.Address(t)}
	replacements := []string{"bind :4222", "bind " + listen}
	nodes := StartNodes(t, NodeOptions{Proxied: true, Configure: func(n *Node) {
		silent, health := NewProxy(t, n.listen), porttest.Address(t)
		silent.stallCloses()
		silent.Stall(FromMesh)
		n.network.advertised = silent.Address()
		n.Args = append(n.Args, "--health", health)
		documented := "10.0.0." + strings.TrimPrefix(n.Name, "n") + ":4222"
		_, healthPort, _ := strings.Cut(health, ":")
		replacements = append(replacements, documented+" check port 8001", n.listen+" check port "+healthPort, documented, n.listen)
	}})
	config := "global\n  maxconn 200\n  stats socket ipv4@" + h.admin + " level admin\n" + strings.NewReplacer(replacements...).Replace(documentedHAProxyConfig(t))
	if strings.Contains(config, ":4222 ") || strings.Contains(config, ":4222\n") {
		t.Fatalf("got a documented address that the test does not replace in:\n%s", config)
	}
	cmd.Args = append(cmd.Args, "-db", "-f", WriteConfig(t, config))
	Program(t, "haproxy", cmd)
	Await(t, "the start of HAProxy", func() bool { return h.command("show info") != "" })
	return nodes, h
}

func documentedHAProxyConfig(t testing.TB) string {
	t.Helper()
	page, err := os.ReadFile(repo.Path("docs/reference/connection.md"))
	config := regexp.MustCompile("(?m)^defaults\n[^`]+").Find(page)
	if config == nil {
		t.Fatalf("failed to find the HAProxy configuration in connection.md: %v", err)
	}
	return string(config)
}

// haproxyCommand returns HAProxy from PATH, or else from Debian's package.
func haproxyCommand(t testing.TB) *exec.Cmd {
	t.Helper()
	if cmd := exec.Command("haproxy"); cmd.Err == nil {
		return cmd
	}
	dir := installed(t, "haproxy", []string{"haproxy"}, func(dir string) error {
		if err := runAll(exec.Command("apt-get", "update", "-qq")); err != nil {
			return err
		}
		plan, err := exec.Command("apt-get", "install", "--simulate", "--no-install-recommends", "haproxy").Output()
		if err != nil {
			return err
		}
		packages := []string{"haproxy"}
		for _, missing := range regexp.MustCompile(`(?m)^Inst (lib\S+)`).FindAllStringSubmatch(string(plan), -1) {
			packages = append(packages, missing[1])
		}
		return extractPackages(dir, packages...)
	})
	libraries, _ := filepath.Glob(filepath.Join(dir, "usr", "lib", "*-linux-*")) // the pattern is valid
	cmd := exec.Command(filepath.Join(dir, "usr", "sbin", "haproxy"))
	cmd.Env = environment("LD_LIBRARY_PATH=" + strings.Join(libraries, ":"))
	return cmd
}

// command returns the reply of the runtime API, or "" if HAProxy is not running.
func (h *HAProxy) command(line string) string {
	conn, err := net.Dial("tcp", h.admin)
	if err != nil {
		return ""
	}
	defer conn.Close()
	fmt.Fprintln(conn, line)
	reply, _ := io.ReadAll(conn)
	return string(reply)
}

// IsReady reports whether n passes HAProxy's readiness check.
func (h *HAProxy) IsReady(n *Node) bool {
	return regexp.MustCompile(`(?m)^ready,` + n.Name + `,.*,UP,`).MatchString(h.command("show stat"))
}

// Pin passes new connections only to n, until unpin is called.
func (h *HAProxy) Pin(n *Node) (unpin func()) {
	h.t.Helper()
	Await(h.t, "HAProxy to find all nodes ready", func() bool {
		return !slices.ContainsFunc(n.cluster.All, func(n *Node) bool { return !h.IsReady(n) })
	})
	setOthers := func(state string) {
		for _, other := range n.Others() {
			h.command("set server ready/" + other.Name + " state " + state)
		}
	}
	setOthers("drain")
	return func() { setOthers("ready") }
}

// Connections returns the number of clients that are connected to the given nodes through HAProxy.
func (h *HAProxy) Connections(nodes ...*Node) (count int) {
	sessions := h.command("show sess")
	for _, n := range nodes {
		count += strings.Count(sessions, " srv="+n.Name+" ")
	}
	return count
}
