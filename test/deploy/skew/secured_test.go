//go:build integration

package skew_test

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/pkg/natsauth"
	"github.com/waybill-mq/waybill/test/harness"
)

// The test is not parallel, because two cores cannot serve a third mesh under load.
func TestSecuredCluster_UpgradesAndRollsBack(t *testing.T) {
	old, next := harness.Baseline(t), buildUnderTest(t)
	next.Binary(t) // compile before the load starts
	c := &securedCluster{t: t, dir: t.TempDir()}
	run(t, old, "", "init", "--dir", c.dir)
	c.nodes = harness.StartNodes(t, harness.NodeOptions{
		Secured: true, Args: []string{"--config", filepath.Join(c.dir, "waybill.yaml")}, Configure: func(n *harness.Node) { n.Build = old },
	})
	c.administer(old, "user", "add", "worker", "--role", "worker", "--dir", c.dir)
	c.nodes.LogIn(harness.Logins{Service: c.login("service"), Admin: c.login("admin"), Worker: c.login("worker")})
	c.nodes.RequireVersions()
	workload := harness.StartMixedWorkload(t, c.nodes.Mesh, rate, old, next)
	check := func() {
		c.administer(next, "mesh", "ready", "--wait", harness.Timeout.String())
		workload.Exercise()
		c.checkUsers()
	}
	c.addUsers(old, "old")
	check()
	t.Log("upgrade")
	c.nodes.Roll(next, check)
	c.addUsers(next, "new")
	t.Log("rollback")
	c.nodes.Roll(old, check)
	workload.Finish()
}

// securedCluster is a cluster with TLS and authentication.
type securedCluster struct {
	t     *testing.T
	dir   string // the files of waybill init, and the keys of all users
	nodes *harness.Nodes
	users []restrictedUser
}

// restrictedUser is a worker that may use only the execution that has its name.
type restrictedUser struct {
	name string
	cli  *harness.Build
}

const removedSuffix = "-removed"

func (c *securedCluster) login(user string) natsauth.Options {
	return natsauth.Options{NKey: filepath.Join(c.dir, user+".nk"), CA: filepath.Join(c.dir, "ca.pem")}
}

// as returns the arguments that run a CLI command as user.
func (c *securedCluster) as(user string, args ...string) []string {
	return append(harness.LoginFlags(c.login(user)), args...)
}

func (c *securedCluster) administer(cli *harness.Build, args ...string) {
	c.t.Helper()
	run(c.t, cli, c.nodes.URL, c.as("admin", args...)...)
}

// addUsers adds a restrictedUser. It also adds and removes a user whose name has removedSuffix.
func (c *securedCluster) addUsers(cli *harness.Build, name string) {
	c.t.Helper()
	for _, user := range []string{name, name + removedSuffix} {
		c.administer(cli, "user", "add", user, "--role", "worker", "--execution", name, "--dir", c.dir)
	}
	c.administer(cli, "user", "rm", name+removedSuffix)
	c.users = append(c.users, restrictedUser{name, cli})
}

// checkUsers checks that every node permits the restricted users only their own executions, and refuses
// the removed users.
func (c *securedCluster) checkUsers() {
	c.t.Helper()
	for _, n := range c.nodes.All {
		for _, u := range c.users {
			own := u.name + "/tasks"
			run(c.t, u.cli, n.URL, c.as(u.name, "pub", "queue", own, "payload")...)
			expect(c.t, u.cli, n.URL, "payload", c.as(u.name, "work", own, "--count", "1")...)
			for user, queue := range map[string]string{u.name: "other/tasks", u.name + removedSuffix: own} {
				if got := u.cli.Run(c.t, n.URL, c.as(user, "pub", "queue", queue, "payload")...); !strings.Contains(got.Stderr, "FORBIDDEN") {
					c.t.Fatalf("publish of %s to %s on %s (version %s): got %+v, want FORBIDDEN", user, queue, n.Name, n.Build.Version, got)
				}
			}
		}
	}
}
