package upgrade_test

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/ops/upgrade"
	"github.com/waybill-mq/waybill/internal/storage/jslog/jslogtest"
	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

func TestMain(m *testing.M) { meshtest.Main(m) }

const current, next = format.Newest, format.Newest + 1

var (
	oldBuild = format.Build{Oldest: current, Newest: current}
	newBuild = format.Build{Oldest: current, Newest: next, Features: []format.Requirement{{Feature: "new", Level: next, Summary: "A new feature"}}}
)

// fixture is a mesh whose instances are routers. The Coordinator waits for each instance in leased, so
// the tests do not depend on how fast an instance replies.
type fixture struct {
	*testing.T
	js       jetstream.JetStream
	c        *upgrade.Coordinator
	leased   []string
	onSurvey func() // if set, called after each read of the mesh record
}

type instance struct {
	*upgrade.Member
	gate        *format.Gate
	unsupported chan error
}

func newFixture(t *testing.T) *fixture {
	t.Helper()
	t.Parallel()
	s := jslogtest.RunServer(t, t.TempDir(), func(o *server.Options) { o.SyncAlways = false })
	js, err := jetstream.New(jslogtest.Connect(t, s.ClientURL()))
	f := &fixture{T: t, js: js}
	f.must(err)
	f.c = upgrade.NewCoordinator(js, next, func(_ context.Context, _ jetstream.JetStream, service string) ([]string, error) {
		if service != "router" {
			return nil, nil
		}
		if f.onSurvey != nil {
			f.onSurvey()
		}
		return f.leased, nil
	})
	f.c.SetTimeouts(time.Millisecond, meshtest.Timeout)
	return f
}

func (f *fixture) must(err error) {
	f.Helper()
	if err != nil {
		f.Fatal(err)
	}
}

func (f *fixture) tryJoin(name string, b format.Build, peers ...string) (*instance, error) {
	i := &instance{gate: format.NewGate(b), unsupported: make(chan error, 1000)}
	var err error
	i.Member, err = upgrade.Join(meshtest.Context(f), f.js.Conn(), upgrade.Options{
		Service: "router", Instance: name, Version: fmt.Sprint("v", b.Newest), Gate: i.gate,
		OnUnsupported: func(err error) { i.unsupported <- err }, Peers: func() []string { return peers },
	})
	if err == nil {
		f.Cleanup(func() { i.Stop(context.Background()) })
	}
	return i, err
}

func (f *fixture) join(name string, b format.Build, peers ...string) *instance {
	f.Helper()
	i, err := f.tryJoin(name, b, peers...)
	f.must(err)
	f.leased = append(f.leased, name)
	return i
}

func (f *fixture) record() *layout.Record {
	f.Helper()
	r, err := layout.Read(meshtest.Context(f), f.js.Conn())
	f.must(err)
	return r
}

func (f *fixture) finalize() (wire.FinalizeReply, error) {
	return f.c.Finalize(meshtest.Context(f), wire.FinalizeRequest{})
}

func (f *fixture) wantRefusal(reasons ...string) {
	f.Helper()
	_, err := f.finalize()
	for _, reason := range reasons {
		if protocol.CodeOf(err) != protocol.CodeConflict || !strings.Contains(err.Error(), reason) {
			f.Errorf("got %v, want CONFLICT with %q", err, reason)
		}
	}
	if got := f.record().Level; got != current {
		f.Errorf("got level %d, want %d", got, current)
	}
}

func TestStatus_ListsInstancesAndPendingFeatures(t *testing.T) {
	f := newFixture(t)
	f.join("b", oldBuild)
	f.join("a", newBuild)
	s, err := f.c.Status(meshtest.Context(t), protocol.Empty{})
	f.must(err)
	if s.Level != int(current) || s.TargetLevel != int(next) || len(s.Instances) != 2 || s.Instances[0].NewestLevel != int(next) ||
		len(s.Pending) != 1 || s.Pending[0].Name != "new" || len(s.Blockers) != 1 || !strings.Contains(s.Next, "remaining instances") {
		t.Errorf("got %+v, want a and b, one pending feature and b as the blocker", s)
	}
}

func TestFinalize_WaitsForOlderInstanceAndIsIdempotent(t *testing.T) {
	f := newFixture(t)
	a, b := f.join("a", newBuild), f.join("b", oldBuild)
	f.wantRefusal("router b runs version")
	f.must(b.Stop(t.Context()))
	f.leased = []string{"a"}
	for _, previous := range []format.Level{current, next} {
		got, err := f.finalize()
		if want := (wire.FinalizeReply{PreviousLevel: int(previous), Level: int(next)}); err != nil || got != want {
			t.Fatalf("got %+v, %v, want %+v", got, err, want)
		}
		if err := a.gate.Require("new"); err != nil {
			t.Errorf("running instance: got %v, want the feature to be enabled", err)
		}
	}
	before := f.record().Revision
	if _, err := f.tryJoin("b", oldBuild); protocol.CodeOf(err) != protocol.CodeUnsupported || f.record().Revision != before {
		t.Errorf("older instance: got %v, want UNSUPPORTED and an unchanged record", err)
	}
}

func TestJoin_RefusesOlderMeshWithoutReportingItsLevel(t *testing.T) {
	f := newFixture(t)
	f.join("a", oldBuild)
	_, err := upgrade.Join(t.Context(), f.js.Conn(), upgrade.Options{
		Service: "router", Instance: "b", Gate: format.NewGate(format.Build{Oldest: next, Newest: next}), Logger: slog.New(slog.DiscardHandler),
		OnLevel:       func(level format.Level) { t.Errorf("got OnLevel(%d), want no call", level) },
		OnUnsupported: func(error) {},
	})
	if protocol.CodeOf(err) != protocol.CodeUnsupported {
		t.Errorf("got %v, want UNSUPPORTED", err)
	}
}

func TestFinalize_RefusesWhileKnownInstanceIsSilent(t *testing.T) {
	f := newFixture(t)
	f.join("a", newBuild, "a", "offline")
	f.leased = append(f.leased, "frozen")
	f.c.SetTimeouts(time.Millisecond, time.Millisecond)
	f.wantRefusal("router frozen did not reply", "router offline did not reply")
}

// The older registry that serves the request has missed its own report.
func TestFinalize_RefusesLevelAboveItsOwn(t *testing.T) {
	f := newFixture(t)
	f.join("a", newBuild)
	f.c = upgrade.NewCoordinator(f.js, current, func(_ context.Context, _ jetstream.JetStream, service string) ([]string, error) {
		return map[string][]string{"router": f.leased}[service], nil
	})
	f.c.SetTimeouts(time.Millisecond, meshtest.Timeout)
	f.wantRefusal("the registry that received the request")
}

// The older instance starts just before the level is written, and the Coordinator misses its reply.
func TestFinalize_IsCanceledByStartingOlderInstance(t *testing.T) {
	f := newFixture(t)
	f.join("a", newBuild)
	missed := false
	f.onSurvey = func() {
		switch {
		case missed:
			f.join("b", oldBuild)
			f.onSurvey = nil
		case f.record().Finalizing == next:
			f.must(f.join("b", oldBuild).Stop(t.Context()))
			f.leased, missed = []string{"a"}, true
		}
	}
	f.wantRefusal("router b runs version")
}

func TestMember_ReportsLevelRaisedInItsAbsence(t *testing.T) {
	f := newFixture(t)
	old := f.join("old", oldBuild)
	r := f.record()
	r.Level = next
	f.must(layout.Write(meshtest.Context(t), f.js, r))
	_, err := f.c.Status(meshtest.Context(t), protocol.Empty{}) // makes the instance read the record early
	f.must(err)
	if err := <-old.unsupported; protocol.CodeOf(err) != protocol.CodeUnsupported || old.gate.Level() != current {
		t.Errorf("got %v at level %d, want UNSUPPORTED at level %d", err, old.gate.Level(), current)
	}
}

// A node's callbacks use its NATS server and data directory, which it releases after Stop.
func TestMember_StopWaitsForReport(t *testing.T) {
	f := newFixture(t)
	nc := f.js.Conn()
	entered, stopping := make(chan struct{}), make(chan struct{})
	var finished atomic.Bool
	m, err := upgrade.Start(nc, upgrade.Options{Gate: format.NewGate(oldBuild), OnUnsupported: func(error) {}, Peers: func() []string {
		close(entered)
		<-stopping
		for range 10 { // gives a Stop that does not wait the time to return
			nc.Flush()
		}
		finished.Store(true)
		return nil
	}})
	f.must(err)
	f.must(nc.PublishRequest("wb.v1.upgrade.report", nc.NewInbox(), nil))
	<-entered
	close(stopping)
	f.must(m.Stop(t.Context()))
	if !finished.Load() {
		t.Error("Stop returned during a callback, want it to wait")
	}
}
