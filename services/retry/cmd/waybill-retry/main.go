// Command waybill-retry schedules retries and stores delayed messages until they are due.
package main

import (
	"log/slog"
	"os"

	"github.com/alecthomas/kong"

	"github.com/waybill-mq/waybill/internal/cmdline"
	"github.com/waybill-mq/waybill/internal/daemon"
	"github.com/waybill-mq/waybill/pkg/x/redact"
	"github.com/waybill-mq/waybill/services/retry"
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
	kong.Parse(&f, cmdline.TypedValues(), kong.Name("waybill-retry"), kong.Description("Schedule retries and store delayed messages until they are due."), kong.Writers(os.Stdout, redact.Writer(os.Stderr)), kong.Vars{"version": version})
	os.Exit(daemon.Run("retry", version, &f.Flags, os.Stderr, f.service))
}

func (f *flags) service(log *slog.Logger) (daemon.Service, error) {
	return retry.New(retry.Options{
		Mesh: f.ConnectOptions(), Instance: f.Name, Version: version, Logger: log,
		Ledgers: f.Shards, AcceptLoss: f.AcceptLoss,
	})
}
