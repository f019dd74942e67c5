package up_test

import (
	"context"
	"crypto/sha256"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/cmd/waybill/up"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/dlq"
	"github.com/waybill-mq/waybill/services/gateway"
	"github.com/waybill-mq/waybill/services/registry"
	"github.com/waybill-mq/waybill/services/retry"
	"github.com/waybill-mq/waybill/services/router"
)

func requireNil(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// These texts identify the refusals of data above and below the supported levels.
const (
	newerRefusal = "written by a newer version"
	olderRefusal = "no release has written such data"
)

func wantRefusal(t *testing.T, what string, err error, text string) {
	t.Helper()
	if protocol.CodeOf(err) != protocol.CodeUnsupported || !strings.Contains(err.Error(), text) {
		t.Errorf("%s: got %v, want UNSUPPORTED with %q", what, err, text)
	}
}

// setLevel stores a format level in the mesh record, as another version would.
func setLevel(t *testing.T, url string, level format.Level) jetstream.JetStream {
	t.Helper()
	nc, err := nats.Connect(url, nats.Timeout(meshtest.Timeout))
	requireNil(t, err)
	t.Cleanup(nc.Close)
	js, err := jetstream.New(nc)
	requireNil(t, err)
	r, err := layout.Open(meshtest.Context(t), js, layout.Options{})
	requireNil(t, err)
	r.Level = level
	requireNil(t, layout.Write(meshtest.Context(t), js, r))
	return js
}

// hashTree returns the hash and modification time of everything in dir.
func hashTree(t *testing.T, dir string) map[string]string {
	t.Helper()
	all := map[string]string{}
	requireNil(t, filepath.Walk(dir, func(path string, info fs.FileInfo, err error) error {
		var data []byte
		if err == nil && !info.IsDir() {
			data, err = os.ReadFile(path)
		}
		if err == nil {
			all[path] = fmt.Sprint(sha256.Sum256(data), info.ModTime())
		}
		return err
	}))
	return all
}

func TestMesh_StopsAtNewerLevelAndThenChangesNoFile(t *testing.T) {
	m := mustStart(t, up.Options{Shards: 1})
	js := setLevel(t, m.NATS(), format.Newest+1)
	// The request makes every instance read the level now, instead of within 10 s.
	_, err := mesh.Request[wire.UpgradeStatus](meshtest.Context(t), js.Conn(), wire.OpUpgradeStatus.Subject, protocol.Empty{})
	requireNil(t, err)
	meshtest.Eventually(t, "the level in the data directory", func() bool {
		text, _ := os.ReadFile(filepath.Join(m.Data(), "format-level"))
		return string(text) == fmt.Sprintln(format.Newest+1)
	})
	<-m.Failed()
	wantRefusal(t, "running mesh", m.Err(), newerRefusal)
	requireNil(t, m.Stop(context.Background()))
	checkRefusesData(t, m.Data(), newerRefusal)
}

func TestStart_RefusesOlderLevelAndChangesNoFile(t *testing.T) {
	m := mustStart(t, up.Options{Shards: 1})
	requireNil(t, m.Stop(context.Background()))
	requireNil(t, os.WriteFile(filepath.Join(m.Data(), "format-level"), fmt.Appendln(nil, format.Oldest-1), 0o600))
	checkRefusesData(t, m.Data(), olderRefusal)
}

func checkRefusesData(t *testing.T, dir, text string) {
	t.Helper()
	before := hashTree(t, dir)
	o := up.Options{Data: dir, Listen: "127.0.0.1:0", HTTP: ":0", AcceptLoss: true}
	_, err := up.Start(t.Context(), o)
	wantRefusal(t, "Start", err, text)
	_, err = up.StartNATS(t.Context(), o)
	wantRefusal(t, "StartNATS", err, text)
	_, err = up.StartConfiguration(t.Context(), o)
	wantRefusal(t, "StartConfiguration", err, text)
	if after := hashTree(t, dir); !maps.Equal(before, after) {
		t.Errorf("got the files %v, want %v", after, before)
	}
}

func TestServices_RefuseNewerLevelWithoutWriting(t *testing.T) {
	checkServicesRefuse(t, format.Newest+1, newerRefusal)
}

func TestServices_RefuseOlderLevelWithoutWriting(t *testing.T) {
	checkServicesRefuse(t, format.Oldest-1, olderRefusal)
}

func checkServicesRefuse(t *testing.T, level format.Level, text string) {
	t.Helper()
	url := meshtest.Server(t).URL()
	js := setLevel(t, url, level)
	sequences := func() map[string]uint64 {
		all, list := map[string]uint64{}, js.ListStreams(meshtest.Context(t))
		for info := range list.Info() {
			all[info.Config.Name] = info.State.LastSeq
		}
		requireNil(t, list.Err())
		return all
	}
	before, o := sequences(), mesh.ConnectOptions{URL: url}
	type starter interface{ Start(context.Context) error }
	for name, create := range map[string]func() (starter, error){
		"router":   func() (starter, error) { return router.New(router.Options{Mesh: o, AcceptLoss: true}) },
		"retry":    func() (starter, error) { return retry.New(retry.Options{Mesh: o, AcceptLoss: true}) },
		"dlq":      func() (starter, error) { return dlq.New(dlq.Options{Mesh: o, AcceptLoss: true}) },
		"registry": func() (starter, error) { return registry.New(registry.Options{Mesh: o}) },
		"gateway":  func() (starter, error) { return gateway.New(gateway.Options{Mesh: o, Listen: "127.0.0.1:0"}) },
	} {
		s, err := create()
		requireNil(t, err)
		wantRefusal(t, name, s.Start(meshtest.Context(t)), text)
	}
	if after := sequences(); !maps.Equal(before, after) {
		t.Errorf("got the last sequences %v, want %v", after, before)
	}
}
