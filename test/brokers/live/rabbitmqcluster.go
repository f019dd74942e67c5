package live

import (
	"bufio"
	"crypto/rand"
	"errors"
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/testkit/porttest"
)

// RabbitMQCluster holds the nodes of a RabbitMQ cluster. A test may kill, restart and pause each of them.
type RabbitMQCluster []*RabbitMQ

// StartRabbitMQCluster starts a private cluster of n nodes.
func StartRabbitMQCluster(t testing.TB, n int) (cluster RabbitMQCluster) {
	t.Helper()
	epmd, cookie := startEPMD(t), rand.Text()
	var peers []string
	for i := range n {
		s := rabbitMQ.newPrivate(t)
		port := strings.TrimPrefix(s.environment[1], "AMQP_PORT=") // the first port follows BROKER_CONFIG
		peers = append(peers, fmt.Sprintf("cluster_formation.classic_config.nodes.%d = waybill-%s@localhost", i+1, port))
		s.environment = append(s.environment, epmd, "BROKER_CONFIG="+strings.Join(peers, "\n")) // the last value applies
		home := filepath.Join(s.dir, "home")
		if err := errors.Join(os.Mkdir(home, 0o700), os.WriteFile(filepath.Join(home, ".erlang.cookie"), []byte(cookie), 0o400)); err != nil {
			t.Fatal(err)
		}
		s.Start(t)
		cluster = append(cluster, &RabbitMQ{s})
	}
	return cluster
}

// startEPMD runs the port mapper through which the nodes find each other, until the test ends. It
// returns the environment entry that selects it.
func startEPMD(t testing.TB) string {
	t.Helper()
	script, err := findScript(rabbitMQ.script)
	if err != nil {
		t.Fatal(err)
	}
	entry := "EPMD_PORT=" + strconv.Itoa(porttest.Port(t))
	cmd := exec.Command(script, "epmd")
	cmd.Env, cmd.Stderr = append(os.Environ(), entry), t.Output()
	stdin, stdinErr := cmd.StdinPipe()
	stdout, stdoutErr := cmd.StdoutPipe()
	if err := errors.Join(stdinErr, stdoutErr, cmd.Start()); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := errors.Join(stdin.Close(), cmd.Wait()); err != nil {
			t.Errorf("ending epmd: %v", err)
		}
	})
	if !bufio.NewScanner(stdout).Scan() {
		t.Fatal("epmd did not become ready")
	}
	return entry
}

// URL returns an AMQP URL for the default virtual host that lists all nodes in order.
func (c RabbitMQCluster) URL() string {
	hosts := make([]string, len(c))
	for i, node := range c {
		hosts[i] = node.Address()
	}
	return (&url.URL{Scheme: "amqp", User: url.UserPassword("guest", "guest"), Host: strings.Join(hosts, ",")}).String()
}
