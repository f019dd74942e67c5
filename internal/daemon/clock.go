package daemon

import (
	"cmp"
	"context"
	"log/slog"
	"os"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/timesync"
)

// followMeshTime sets the mesh time of the process, and maintains it until stop is called. replicas is the mesh's
// replica count.
func followMeshTime(ctx context.Context, service string, replicas int, f *Flags, log *slog.Logger) (stop func(), err error) {
	o := f.ConnectOptions()
	o.Name, o.Logger, o.NoBuffer = "waybill-"+service+"-clock", log, true
	nc, err := mesh.Connect(ctx, o)
	if err != nil {
		return nil, err
	}
	host, _ := os.Hostname() // only describes an instance without a name
	clock, err := timesync.Start(nc, timesync.Options{Name: service + " instance " + cmp.Or(f.Name, "on "+host), Servers: replicas, Logger: log})
	if err != nil {
		nc.Close()
		return nil, err
	}
	if !clock.Sync(ctx) {
		// NATS may have stopped since the preflight. The start of the service reports it if it stays unavailable.
		if _, err := probe(ctx, nc, f.Wait, log); err == nil && !clock.Sync(ctx) {
			log.Warn("too few NATS servers report their time, so the system clock is used; permit this user to publish to $SYS.REQ.ACCOUNT.PING.STATZ")
		}
	}
	return func() {
		clock.Stop()
		nc.Close()
	}, nil
}
