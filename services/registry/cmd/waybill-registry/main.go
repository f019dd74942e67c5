// Command waybill-registry tracks the workers of a mesh and their subscriptions, and stores the
// mesh's configuration.
package main

import (
	"log/slog"
	"os"
	"time"

	"github.com/alecthomas/kong"

	"github.com/waybill-mq/waybill/internal/cmdline"
	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/internal/daemon"
	"github.com/waybill-mq/waybill/pkg/x/redact"
	"github.com/waybill-mq/waybill/services/registry"
)

var version string // set by the build

type flags struct {
	daemon.Flags
	Config              string             `help:"YAML file with the initial configuration. A stored configuration takes precedence; change it with waybill config apply." placeholder:"FILE" type:"path"`
	ActivationTimeout   *config.DurationMs `help:"Set the default time that an observer (a durable topic subscriber) has to handle a delivery (initially 30s)." placeholder:"TIME"`
	ObserverGrace       *config.DurationMs `help:"Set how long the id of an observer (a durable topic subscriber) stays reserved for its disconnected worker (initially 30s). During that time, only a worker with the same name and namespace can subscribe with that id." placeholder:"TIME"`
	SubscriberRetention *config.DurationMs `help:"Set how long the queue of a disconnected observer (a durable topic subscriber) keeps receiving messages (initially 30s)." placeholder:"TIME"`
	AuditRetention      time.Duration      `help:"Set how long audit log entries are kept, at least 1h. The value is stored; initially 2160h (90 days)." placeholder:"DURATION"`
	Version             kong.VersionFlag   `help:"Print the version."`
}

func main() {
	version = daemon.Version(version)
	var f flags
	kong.Parse(&f, cmdline.TypedValues(), kong.Name("waybill-registry"), kong.Description("Track workers and their subscriptions, and store the mesh's configuration."), kong.Writers(os.Stdout, redact.Writer(os.Stderr)), kong.Vars{"version": version})
	os.Exit(daemon.Run("registry", version, &f.Flags, os.Stderr, f.service))
}

func (f *flags) service(log *slog.Logger) (daemon.Service, error) {
	sources, err := config.Read(f.Config, config.Overrides{
		ActivationTimeoutMs: (*int64)(f.ActivationTimeout), ObserverGraceMs: (*int64)(f.ObserverGrace),
		SubscriberRetentionMs: (*int64)(f.SubscriberRetention),
	}.Document())
	if err != nil {
		return nil, err
	}
	for _, text := range sources.Warnings {
		log.Warn("configuration option has no effect", "warning", text)
	}
	return registry.New(registry.Options{
		Mesh: f.ConnectOptions(), Instance: f.Name, Version: version, Logger: log,
		AuditRetention: f.AuditRetention, Config: registry.ConfigOptions{Seed: sources.Seed, Change: sources.Change},
	})
}
