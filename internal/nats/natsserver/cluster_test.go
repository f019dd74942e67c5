package natsserver_test

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/nats/natsserver"
	"github.com/waybill-mq/waybill/internal/security/certs"
	"github.com/waybill-mq/waybill/internal/security/users"
	"github.com/waybill-mq/waybill/internal/testkit/porttest"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// nodeOptions returns the options of the cluster node n1, whose peers never start.
func nodeOptions(dir string) natsserver.Options {
	return natsserver.Options{DataDir: dir, Port: -1, Name: "n1", Cluster: &natsserver.Cluster{Listen: "127.0.0.1:6222", Peers: []string{"127.0.0.1:1", "127.0.0.1:2"}}}
}

// startUntilWaiting starts a cluster node on a free port, and interrupts it when it waits for quorum
// and o.OnWait, if set, has returned.
func startUntilWaiting(t *testing.T, o natsserver.Options) {
	t.Helper()
	onWait := o.OnWait
	o.Cluster.Listen = porttest.Address(t)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	o.OnWait = func(reason string) {
		if onWait != nil && ctx.Err() == nil {
			onWait(reason)
		}
		cancel()
	}
	if _, err := natsserver.Start(ctx, o); !errors.Is(err, context.Canceled) || !strings.Contains(err.Error(), "no quorum") {
		t.Fatalf("got %v, want an interrupted wait for quorum", err)
	}
}

func checkRefused(t *testing.T, o natsserver.Options, code protocol.Code, text string) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	o.OnWait = func(string) { cancel() }
	s, err := natsserver.Start(ctx, o)
	if err == nil {
		mustStop(t, s)
	}
	if err == nil || protocol.CodeOf(err) != code || !strings.Contains(err.Error(), text) {
		t.Errorf("got %v, want %s with %q", err, code, text)
	}
}

func TestCluster_RejectsInvalidSettings(t *testing.T) {
	for want, change := range map[string]func(*natsserver.Options){
		"needs --name":                      func(o *natsserver.Options) { o.Name = "" },
		"incomplete":                        func(o *natsserver.Options) { o.Cluster.Listen = "" },
		"and --peers":                       func(o *natsserver.Options) { o.Cluster.Peers = nil },
		"invalid node name":                 func(o *natsserver.Options) { o.Name = "a.b" },
		"fixed port":                        func(o *natsserver.Options) { o.Cluster.Listen = "127.0.0.1:0" },
		"invalid peer address":              func(o *natsserver.Options) { o.Cluster.Peers[0] = "nats://a:6222" },
		"listed twice":                      func(o *natsserver.Options) { o.Cluster.Peers[0] = o.Cluster.Peers[1] },
		"fewer than three":                  func(o *natsserver.Options) { o.Cluster.Peers = o.Cluster.Peers[:1] },
		"list three or five":                func(o *natsserver.Options) { o.Cluster.Peers[0] = o.Cluster.Listen },
		"invalid advertise address":         func(o *natsserver.Options) { o.Cluster.ClientAdvertise = "0.0.0.0:4222" },
		"invalid cluster advertise address": func(o *natsserver.Options) { o.Cluster.Advertise = "host" },
	} {
		o := nodeOptions(t.TempDir())
		change(&o)
		checkRefused(t, o, protocol.CodeInvalidArgs, want)
	}
}

// peerEntries is a log destination that passes on the entries about failed connections to peers.
type peerEntries chan string

func (p peerEntries) Write(entry []byte) (int, error) {
	if text := string(entry); strings.Contains(text, "dial tcp") {
		select {
		case p <- text:
		default:
		}
	}
	return len(entry), nil
}

func TestCluster_PeerThatHasNotStartedIsNoError(t *testing.T) {
	o, entries := nodeOptions(t.TempDir()), make(peerEntries, 1)
	o.Logger = slog.New(slog.NewTextHandler(entries, nil))
	o.OnWait = func(string) {
		if got := <-entries; !strings.Contains(got, `level=INFO msg="peer is unreachable"`) {
			t.Errorf("got %q, want the unreachable peer at the level INFO", got)
		}
	}
	startUntilWaiting(t, o)
}

func TestCluster_RequiresMutualTLS(t *testing.T) {
	public, secured := nodeOptions(t.TempDir()), nodeOptions(t.TempDir())
	public.Cluster.Listen, secured.Users = "0.0.0.0:6222", &users.File{}
	checkRefused(t, public, protocol.CodeForbidden, "cluster_tls")
	checkRefused(t, secured, protocol.CodeForbidden, "cluster_tls")
}

func TestCluster_RefusesDataOfSingleNode(t *testing.T) {
	dir := t.TempDir()
	s := mustStart(t, dir)
	mustStore(t, s, 1)
	mustStop(t, s)
	checkRefused(t, nodeOptions(dir), protocol.CodeConflict, "`waybill backup` and `waybill restore`")
	mustStop(t, mustStart(t, dir))
}

func TestCluster_DataBelongsToOneNode(t *testing.T) {
	open, secured := t.TempDir(), t.TempDir()
	withAuth := func(dir string) natsserver.Options {
		o := nodeOptions(dir)
		o.Users, o.Insecure = &users.File{}, true
		return o
	}
	startUntilWaiting(t, nodeOptions(open))
	startUntilWaiting(t, withAuth(secured))

	renamed, withoutAuth := nodeOptions(open), nodeOptions(secured)
	renamed.Name, withoutAuth.Insecure = "n2", true
	checkRefused(t, renamed, protocol.CodeConflict, "start it with --name n1")
	checkRefused(t, natsserver.Options{DataDir: open, Port: -1}, protocol.CodeConflict, "`waybill backup` and `waybill restore`")
	checkRefused(t, natsserver.Options{DataDir: open, InProcessOnly: true}, protocol.CodeConflict, "cannot be opened offline")
	checkRefused(t, withAuth(open), protocol.CodeConflict, "cannot be enabled later")
	checkRefused(t, withoutAuth, protocol.CodeConflict, "requires authentication")
	startUntilWaiting(t, nodeOptions(open))
}

func TestCluster_DamagedNodeKeepsDataWithoutMajority(t *testing.T) {
	dir := t.TempDir()
	o := nodeOptions(dir)
	startUntilWaiting(t, o)
	file := filepath.Join(dir, "jetstream", "$SYS", "_js_", "_meta_", "snapshots", "snap.1.1")
	check(t, os.WriteFile(file, []byte("corrupt"), 0o600))
	before := snapshot(t, filepath.Join(dir, "jetstream"))
	o.OnWait = func(reason string) {
		if !strings.Contains(reason, "standby") || !strings.Contains(reason, file) {
			t.Errorf("got %q, want standby because of %s", reason, file)
		}
	}
	startUntilWaiting(t, o)
	if snapshot(t, filepath.Join(dir, "jetstream")) != before {
		t.Error("the damaged store was modified")
	}
}

func TestCluster_AnnouncesOnlyUsableAddresses(t *testing.T) {
	ca, err := certs.NewCA()
	check(t, err)
	pair, err := certs.Issue(ca, []string{"10.0.0.1"})
	check(t, err)
	certFile, keyFile := filepath.Join(t.TempDir(), "cert"), filepath.Join(t.TempDir(), "key")
	check(t, errors.Join(os.WriteFile(certFile, pair.Cert, 0o600), os.WriteFile(keyFile, pair.Key, 0o600)))
	cert, err := certs.Load(certFile, keyFile, nil)
	check(t, err)
	for _, c := range []struct {
		host, advertise string
		tls             *certs.Reloader
		want            string
	}{
		{host: "10.0.0.1", want: "10.0.0.1:4222"},
		{host: "10.0.0.1", tls: cert, want: "10.0.0.1:4222"},
		{host: "10.0.0.2", tls: cert},
		{host: "0.0.0.0"},
		{host: "0.0.0.0", tls: cert},
		{host: "127.0.0.1"},
		{host: "0.0.0.0", advertise: "h1:14222", tls: cert, want: "h1:14222"},
	} {
		o := natsserver.Options{Host: c.host, Port: 4222, TLS: c.tls, Cluster: &natsserver.Cluster{Listen: "0.0.0.0:6222", ClientAdvertise: c.advertise}}
		if got := o.AnnouncedAddress(); got != c.want {
			t.Errorf("%+v: got %q, want %q", c, got, c.want)
		}
	}
}
