package daemon

import (
	"cmp"
	"context"
	"log/slog"
	"os"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/timesync"
)

// followMeshTime sets the mesh time of the process, and maintains it until stop is called.
func followMeshTime(ctx context.Context, service string, f *Flags, log *slog.Logger) (stop func(), err error) {
	o := f.ConnectOptions()
	o.Name, o.Logger, o.NoBuffer = "waybill-"+service+"-clock", log, true
	nc, err := mesh.Connect(ctx, o)
	if err != nil {
		return nil, err
	}
	host, _ := os.Hostname() // only describes an instance without a name
	clock, err := timesync.Start(nc, timesync.Options{Name: service + " instance " + cmp.Or(f.Name, "on "+host), Logger: log})
	if err != nil {
		nc.Close()
		return nil, err
	}
	clock.Sync(ctx)
	return func() {
		clock.Stop()
		nc.Close()
	}, nil
}
