package timesync_test

import (
	"log/slog"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/nats/timesync"
)

type (
	offsets = []time.Duration
	object  = map[string]any
)

func start(t *testing.T, nc *nats.Conn, servers int) *timesync.Synchronizer {
	t.Helper()
	sy, err := timesync.Start(nc, timesync.Options{Name: "router r1", Servers: servers, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(sy.Stop)
	return sy
}

// respond adds a responder for each offset, whose reply is built from its name and its time.
func respond(t *testing.T, nc *nats.Conn, subject string, clocks offsets, reply func(string, time.Time) object) {
	t.Helper()
	for i, offset := range clocks {
		meshtest.Respond(t, nc, subject, func(struct{}) (object, error) { return reply("n"+strconv.Itoa(i+1), time.Now().Add(offset)), nil })
	}
}

// connectWithoutClock connects to a NATS server that has no system account, and therefore does not report its time.
func connectWithoutClock(t *testing.T) *nats.Conn {
	t.Helper()
	s, err := server.NewServer(&server.Options{DontListen: true, NoSigs: true, NoSystemAccount: true})
	if err != nil {
		t.Fatal(err)
	}
	s.Start()
	t.Cleanup(func() { s.Shutdown(); s.WaitForShutdown() })
	nc, err := nats.Connect("", nats.InProcessServer(s), nats.Timeout(meshtest.Timeout))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(nc.Close)
	return nc
}

// The offsets are relative to the system clock of the test, which is that of the process.
func TestSynchronizer_FollowsOnlyNATSServers(t *testing.T) {
	const (
		hour  = time.Hour
		ahead = "router r1: its clock is 1h0m0s ahead of the mesh time"
		n1    = "NATS server n1: its clock is 1h0m0s "
	)
	for name, c := range map[string]struct {
		nodes, external, meshes offsets
		want                    time.Duration
		problems                []string
	}{
		"own clock wrong, nodes":    {nodes: offsets{-hour, -hour}, want: -hour, problems: []string{ahead}},
		"own clock wrong, external": {external: offsets{-hour, -hour, -hour}, want: -hour, problems: []string{ahead}},
		"server behind":             {external: offsets{-hour, 0, 0}, problems: []string{n1 + "behind the mesh time"}},
		"own and server's clock":    {external: offsets{0, -hour, -hour}, want: -hour, problems: []string{n1 + "ahead of the mesh time", ahead}},
		"two servers disagree":      {external: offsets{-hour, 0}, meshes: offsets{0}, problems: []string{n1 + "behind the mesh time"}},
	} {
		t.Run(name, func(t *testing.T) {
			nc := connectWithoutClock(t)
			respond(t, nc, "wb.v1.clock.nodes", c.nodes, func(_ string, at time.Time) object { return object{"system": at, "members": 3, "connected": 2} })
			respond(t, nc, "$SYS.REQ.ACCOUNT.PING.STATZ", c.external, func(name string, at time.Time) object {
				return object{"server": object{"name": name, "time": at}}
			})
			respond(t, nc, "wb.v1.clock.services", c.meshes, func(_ string, at time.Time) object { return object{"mesh": at} })
			sy := start(t, nc, 3)
			meshtest.Eventually(t, "the mesh time is set", func() bool { return sy.Sync(t.Context()) })
			if got := time.Until(meshtime.Now()).Round(time.Minute); got != c.want {
				t.Errorf("got a mesh time %v from the system time, want %v", got, c.want)
			}
			meshtest.Eventually(t, "the wrong clocks are named", func() bool {
				return slices.Equal(timesync.Problems(t.Context(), nc, 50*time.Millisecond, nil), c.problems)
			})
		})
	}
}

func TestSynchronizer_IgnoresMajorityOfServices(t *testing.T) {
	nc := meshtest.Connect(t, meshtest.Server(t))
	respond(t, nc, "wb.v1.clock.services", slices.Repeat(offsets{time.Hour}, 5), func(_ string, at time.Time) object { return object{"system": at, "mesh": at} })
	if !start(t, nc, 1).Sync(t.Context()) {
		t.Fatal("got no mesh time, want that of the NATS server")
	}
	if got := time.Until(meshtime.Now()).Round(time.Minute); got != 0 {
		t.Errorf("got a mesh time %v from that of the NATS server, want 0", got)
	}
}

func TestSync_ReportsThatNoServerReplied(t *testing.T) {
	if start(t, connectWithoutClock(t), 1).Sync(t.Context()) {
		t.Error("got a mesh time, want none")
	}
}
