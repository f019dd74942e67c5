// Command waybill-dlq stores dead letters until they are redriven or discarded.
package main

import (
	"log/slog"
	"os"

	"github.com/alecthomas/kong"

	"github.com/waybill-mq/waybill/internal/cmdline"
	"github.com/waybill-mq/waybill/internal/daemon"
	"github.com/waybill-mq/waybill/pkg/x/redact"
	"github.com/waybill-mq/waybill/services/dlq"
)

var version string // set by the build

type flags struct {
	daemon.Flags
	daemon.LedgerFlags
	Version kong.VersionFlag `help:"Print the version."`
}

func main() {
	version = daemon.Version(version)
	var f flags
	kong.Parse(&f, cmdline.TypedValues(), kong.Name("waybill-dlq"), kong.Description("Store dead letters until they are redriven or discarded."), kong.Writers(os.Stdout, redact.Writer(os.Stderr)), kong.Vars{"version": version})
	os.Exit(daemon.Run("dlq", version, &f.Flags, os.Stderr, f.service))
}

func (f *flags) service(log *slog.Logger) (daemon.Service, error) {
	return dlq.New(dlq.Options{
		Mesh: f.ConnectOptions(), Instance: f.Name, Version: version, Logger: log,
		Ledgers: f.Shards, AcceptLoss: f.AcceptLoss,
	})
}
