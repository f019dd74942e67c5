//go:build integration

package polyglot_test

import (
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/natsauth"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
	"github.com/waybill-mq/waybill/test/harness/repo"
	"github.com/waybill-mq/waybill/test/harness/secured"
)

const typescriptDriverSource = "testdata/driver.ts"

func typescriptDriver(t *testing.T) *exec.Cmd {
	t.Helper()
	return exec.Command("node", harness.TypeScript(t, typescriptDriverSource))
}

// Building the driver also compiles the unit tests.
func TestTypeScript_PassesUnitTests(t *testing.T) {
	t.Parallel()
	files, err := filepath.Glob(filepath.Join(filepath.Dir(harness.TypeScript(t, typescriptDriverSource)), "*.test.js"))
	if err != nil || len(files) == 0 {
		t.Fatalf("got the test files %v and the error %v, want some files", files, err)
	}
	node := exec.CommandContext(t.Context(), "node", append([]string{"--test"}, files...)...)
	node.Dir = repo.Path("sdk/typescript")
	if out, err := node.CombinedOutput(); err != nil {
		t.Errorf("node --test: %v\n%s", err, out)
	}
}

func TestTypeScript_StopsWhenCredentialsAreRevoked(t *testing.T) {
	t.Parallel()
	m := secured.Start(t)
	user := m.AddUser(t, "alice", wire.RoleWorker, wire.Restrictions{})
	l := language{"typescript", typescriptDriver}
	d := l.start(t, m.NATS(), object{"nkey": user.Auth.NKey, "ca": user.Auth.CA})
	d.work("E1", "jobs", nil)
	d.must("publish", object{"to": queue("E1", "jobs"), "data": instruction{Do: "hold", Name: "held"}.String()})
	d.awaitStart("held", 1)
	m.AsAdmin(t, wire.OpUserRemove.Subject, wire.UserRemoveRequest{Name: user.Name})
	d.awaitHandler("cancelled", "held", 1)
	d.AwaitOutput(regexp.MustCompile("the credentials are no longer valid"))
	if e := d.mustFail(protocol.CodeForbidden, "publish", object{"to": queue("E1", "jobs"), "data": "x"}); !strings.Contains(e.Error, "revoked") {
		t.Errorf("got the error %q, want it to name the revocation", e.Error)
	}
	d.shutDown()
}

// nats.js discards the addresses in the greeting that precedes TLS, so the client must use a later announcement.
func TestTypeScript_DiscoversNodesOverTLS(t *testing.T) {
	dir := t.TempDir()
	login := func(user string) natsauth.Options {
		return natsauth.Options{NKey: filepath.Join(dir, user+".nk"), CA: filepath.Join(dir, "ca.pem")}
	}
	typescriptDriver(t) // installs the tools before the cluster starts
	runToEnd(t, exec.Command(harness.Binary(t), "init", "--dir", dir))
	nodes := harness.StartNodes(t, harness.NodeOptions{Secured: true, Args: []string{"--config", filepath.Join(dir, "waybill.yaml")}})
	admin := login("admin")
	nodes.LogIn(harness.Logins{Service: login("service"), Admin: admin})
	nodes.AwaitReplicated()
	l := language{"typescript", typescriptDriver}
	d := l.start(t, nodes.All[0].URL, object{"nkey": admin.NKey, "ca": admin.CA})
	d.work("E1", "jobs", nil)
	nodes.All[0].Stop()
	d.must("publish", object{"to": queue("E1", "jobs"), "data": "x"})
}
