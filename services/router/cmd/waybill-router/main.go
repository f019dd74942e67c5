// Command waybill-router accepts publishes, delivers messages to workers and settles them.
package main

import (
	"log/slog"
	"os"
	"time"

	"github.com/alecthomas/kong"

	"github.com/waybill-mq/waybill/internal/cmdline"
	"github.com/waybill-mq/waybill/internal/daemon"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/redact"
	"github.com/waybill-mq/waybill/services/router"
)

var version string // set by the build

type flags struct {
	daemon.Flags
	daemon.LedgerFlags
	Durability     string           `default:"auto" enum:"auto,fsync" help:"Durability that the router reports for stored messages. Set to fsync if every server of an external NATS runs with 'sync_interval: always', which clients cannot detect. With auto, the router detects replication and the sync mode of a server started by 'waybill nats'."`
	MaxPayload     int              `default:"1048576" help:"Maximum payload size in bytes. It is reduced if NATS has a lower limit." placeholder:"BYTES" type:"size"`
	BrokerSecrets  string           `help:"Directory of the files that broker URLs refer to as {file:NAME}." placeholder:"DIR" type:"path"`
	StallThreshold time.Duration    `default:"1m" help:"Time for which a queue with ready messages and idle workers must deliver nothing before it is reported as stalled." placeholder:"DURATION"`
	Limit          limits           `embed:"" prefix:"limit-"`
	Version        kong.VersionFlag `help:"Print the version."`
}

func main() {
	version = daemon.Version(version)
	var f flags
	kong.Parse(&f, cmdline.TypedValues(), kong.Name("waybill-router"), kong.Description("Accept publishes, deliver messages to workers and settle them."), kong.Writers(os.Stdout, redact.Writer(os.Stderr)), kong.Vars{"version": version})
	os.Exit(daemon.Run("router", version, &f.Flags, os.Stderr, f.service))
}

func (f *flags) service(log *slog.Logger) (daemon.Service, error) {
	return router.New(router.Options{
		Mesh: f.ConnectOptions(), Instance: f.Name, Version: version, Logger: log,
		Shards: f.Shards, AcceptLoss: f.AcceptLoss, BrokerSecrets: f.BrokerSecrets, StallThreshold: f.StallThreshold,
		DrainTimeout: f.Drain, MaxPayload: f.MaxPayload, ExternalSyncAlways: f.Durability == protocol.DurabilityFsync, Limits: router.Limits(f.Limit),
	})
}

type limits struct {
	QueueMessages   int64 `help:"Maximum messages in one queue; further publishes are refused. The default is unlimited." placeholder:"N"`
	QueueBytes      int64 `help:"Maximum bytes of messages in one queue. The default is unlimited." placeholder:"BYTES" type:"size"`
	StorageBytes    int64 `help:"Storage limit in bytes, at least 1048576, if it is lower than the storage of NATS. A third of it is the storage quota. The default is the storage of NATS." placeholder:"BYTES" type:"size"`
	ExecutionRoutes int64 `help:"Maximum routes in one execution. The default is 2000." placeholder:"N"`
}
