//go:build integration

package deploy

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"maps"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/waybill-mq/waybill/internal/security/certs"
	"github.com/waybill-mq/waybill/test/harness"
)

// network stands in for a container network. Each container has its own loopback address, so all
// keep their real ports.
type network struct {
	t          *testing.T
	subnet     string
	containers []*container
	// certificate is the server certificate that the deployment's own waybill init has issued.
	certificate *x509.Certificate
}

var networks atomic.Int32

func newNetwork(t *testing.T) *network {
	t.Helper()
	return &network{t: t, subnet: fmt.Sprintf("127.%d.%d", 1+os.Getpid()%250, networks.Add(1))}
}

// container is a container that runs as a local process. Its fields hold the rendered values, which
// localize translates when a command starts.
type container struct {
	network *network
	names   []string // DNS names; the first also names the process
	address string
	argv    []string
	env     map[string]string
	mounts  map[string]string // local path by path in the container
	workDir string
	process *harness.Process
}

// add returns a new container. Its image contains waybill, or the program of service if that is set.
func (n *network) add(service string, names ...string) *container {
	c := &container{
		network: n, names: names, address: fmt.Sprintf("%s.%d", n.subnet, len(n.containers)+1), workDir: "/",
		env: map[string]string{"HOSTNAME": names[0]}, mounts: map[string]string{"/": n.t.TempDir()},
	}
	if service != "" {
		c.mounts["/program"] = harness.ServiceBinary(n.t, service)
	}
	n.containers = append(n.containers, c)
	return c
}

// lookup returns the first container with a DNS name, or nil.
func (n *network) lookup(name string) *container {
	for _, c := range n.containers {
		if slices.Contains(c.names, name) {
			return c
		}
	}
	return nil
}

// extendCertificate adds the containers' addresses to the certificate in dir, which waybill init has
// written. localize still requires that the original certificate covers each name that it replaces.
func (n *network) extendCertificate(dir string) {
	n.t.Helper()
	pair, err := tls.LoadX509KeyPair(filepath.Join(dir, "server.pem"), filepath.Join(dir, "server-key.pem"))
	must(n.t, err)
	n.certificate = pair.Leaf
	hosts := certs.Hosts(pair.Leaf)
	for _, c := range n.containers {
		hosts = append(hosts, c.address)
	}
	output(n.t, exec.Command(harness.Binary(n.t), "init", "--dir", dir, "--renew-certificate", "--host", strings.Join(hosts, ",")))
}

var (
	ownHost      = regexp.MustCompile(`\b(0\.0\.0\.0|localhost)\b`)
	hostAndPort  = regexp.MustCompile(`[\w.-]+:\d+`)
	absolutePath = regexp.MustCompile(`/[\w./-]*`)
)

// localize makes the only changes to a container's commands, variables and files:
//   - NAME:PORT gets the address of the container with that name.
//   - 0.0.0.0 and localhost become the container's own address.
//   - A path in a volume becomes the path in that volume's directory.
func (c *container) localize(text string) string {
	n := c.network
	text = hostAndPort.ReplaceAllStringFunc(text, func(address string) string {
		name, port, _ := strings.Cut(address, ":")
		target := n.lookup(name)
		if target == nil {
			return address
		}
		if port == "4222" && n.certificate != nil && n.certificate.VerifyHostname(name) != nil {
			n.t.Errorf("%s uses %s, but the certificate is valid only for %v", c.names[0], address, certs.Hosts(n.certificate))
		}
		return net.JoinHostPort(target.address, port)
	})
	return absolutePath.ReplaceAllStringFunc(ownHost.ReplaceAllString(text, c.address), func(path string) string {
		for mount := path; mount != "/"; mount = filepath.Dir(mount) {
			if local, ok := c.mounts[mount]; ok {
				return local + path[len(mount):]
			}
		}
		return path
	})
}

// mountFile mounts a localized copy of a file.
func (c *container) mountFile(source, target string) {
	t := c.network.t
	t.Helper()
	local := filepath.Join(t.TempDir(), filepath.Base(target))
	must(t, os.WriteFile(local, []byte(c.localize(read(t, source))), 0o600))
	c.mounts[target] = local
}

// command returns a command that runs in the container, with only the container's variables.
func (c *container) command(argv ...string) *exec.Cmd {
	waybill := harness.Binary(c.network.t)
	local := make([]string, len(argv))
	for i, arg := range argv {
		local[i] = c.localize(arg)
	}
	if local[0] == "waybill" {
		local[0] = waybill
	}
	cmd := exec.Command(local[0], local[1:]...)
	cmd.Dir = cmp.Or(c.mounts[c.workDir], c.workDir)
	// The root file system is read-only, so temporary files need a volume.
	cmd.Env = []string{"PATH=" + filepath.Dir(waybill) + ":" + os.Getenv("PATH"), "TMPDIR=" + cmp.Or(c.mounts["/tmp"], "/nonexistent"), "HOME=/nonexistent"}
	for _, name := range slices.Sorted(maps.Keys(c.env)) {
		cmd.Env = append(cmd.Env, name+"="+c.localize(c.env[name]))
	}
	return cmd
}

func (c *container) start() {
	c.network.t.Helper()
	c.process = harness.Program(c.network.t, c.names[0], c.command(c.argv...))
}

// awaitCheck waits until check succeeds. It fails the test if the container exits first.
func (c *container) awaitCheck(check func() error) {
	t := c.network.t
	t.Helper()
	var err error
	defer func() {
		if err != nil {
			t.Logf("last health check of %s: %v", c.names[0], err)
		}
	}()
	harness.Await(t, c.names[0]+" is healthy", func() bool {
		if c.process.Ended() {
			t.Fatalf("%s exited before it was healthy", c.names[0])
		}
		err = check()
		return err == nil
	})
}

// exec runs a command in the container. The error includes its output.
func (c *container) exec(argv ...string) error {
	if out, err := c.command(argv...).CombinedOutput(); err != nil {
		return fmt.Errorf("%q: %w: %s", argv, err, out)
	}
	return nil
}

// stop sends SIGTERM and expects a clean exit, with nothing written outside the volumes.
func (c *container) stop() {
	t := c.network.t
	t.Helper()
	c.process.Terminate()
	if code := c.process.Exit(harness.Timeout); code != 0 {
		t.Errorf("%s: got exit code %d after SIGTERM, want 0", c.names[0], code)
	}
	if files, err := os.ReadDir(c.mounts["/"]); err != nil || len(files) > 0 {
		t.Errorf("%s: got %v, %v in the read-only root directory, want nothing", c.names[0], files, err)
	}
}
