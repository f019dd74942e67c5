package harness

import (
	"context"
	"log/slog"
	"time"

	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router"
)

// JoinRouter adds an in-process router to the mesh until the test ends. It waits until the two
// routers share the shards evenly and returns a handle to the mesh whose queries wait for replies
// from both routers.
func (m *Mesh) JoinRouter(name string) *Separate {
	m.t.Helper()
	s, err := router.New(router.Options{
		Mesh: mesh.ConnectOptions{URL: m.URL}, Instance: name, DrainTimeout: time.Second,
		Logger: slog.New(slog.NewTextHandler(m.t.Output(), &slog.HandlerOptions{Level: slog.LevelWarn})),
	})
	if err != nil {
		m.t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(context.Background(), Timeout)
	defer cancel()
	if err := s.Start(ctx); err != nil {
		m.t.Fatal(err)
	}
	m.t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), Timeout)
		defer cancel()
		if err := s.Stop(ctx); err != nil {
			m.t.Errorf("stopping %s: %v", name, err)
		}
	})
	shared := *m
	shared.instanceCount = func(service string) int {
		if service == "router" {
			return 2
		}
		return 1
	}
	both := &Separate{Mesh: &shared}
	both.AwaitReady()
	return both
}

// Counter returns the sum of a counter over all instances of all services.
func (m *Separate) Counter(counter string) (n uint64) {
	m.t.Helper()
	for _, s := range gather[protocol.Stats](m.Mesh, protocol.SubjectStats, protocol.Empty{}, requestTimeout, m.totalInstances()) {
		n += s.Counters[counter]
	}
	return n
}
