// Package daemon provides the flags, startup checks and shutdown sequence shared by the standalone
// service programs.
package daemon

import (
	"io"
	"log/slog"
	"os"
	"regexp"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/pkg/natsauth"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Flags holds the command-line flags of every service, with kong struct tags.
type Flags struct {
	NATS     string        `name:"nats" default:"nats://127.0.0.1:4222" env:"WAYBILL_NATS,NATS_URL" help:"Comma-separated NATS URLs." placeholder:"URL"`
	Wait     time.Duration `default:"5s" help:"How long to wait for NATS at startup. A connection lost later is retried indefinitely." placeholder:"DURATION"`
	Name     string        `env:"WAYBILL_NAME" help:"Instance name. It must be unique among running instances and stable across restarts. {env:VARIABLE} stands for the value of that variable, such as HOSTNAME in a container. Default: random." placeholder:"NAME"`
	Drain    time.Duration `name:"drain-timeout" default:"10s" help:"How long a shutdown waits for in-flight work." placeholder:"DURATION"`
	Check    bool          `help:"Check the readiness of the running instance with this --name (or of any instance) instead of starting. Exit 0 if it is ready; otherwise print the reason and exit 1."`
	Health   string        `env:"WAYBILL_HEALTH" help:"Serve /healthz and /readyz for this instance at this address, over plain HTTP and without a login." placeholder:"HOST:PORT"`
	Log      string        `name:"log-format" default:"text" enum:"text,json" help:"Format of the log on stderr: text or json."`
	LogLevel slog.Level    `default:"info" help:"Minimum log level: debug, info, warn or error."`

	Replicas   int  `env:"WAYBILL_REPLICAS" help:"Number of NATS servers that store a copy of the data, at most 5. Fixed when the first service of the mesh starts; a different value is refused later. Default: the stored value, initially 3 on a NATS cluster and 1 otherwise." placeholder:"N"`
	AcceptLoss bool `help:"Start even if stored data is damaged or missing, dropping the unreadable data."`

	Login natsauth.Options `embed:"" group:"NATS login and TLS"`
}

// LedgerFlags holds the flags of services that store messages in ledgers (append-only logs in
// JetStream).
type LedgerFlags struct {
	Shards int `help:"Number of shards of this service, at most 256. Fixed at its first start; a different value is refused later. Default: the stored value, initially 16 for the router and 4 for retry and dlq." placeholder:"N"`
}

// ConnectOptions returns the NATS connection options that the flags select.
func (f *Flags) ConnectOptions() mesh.ConnectOptions {
	return mesh.ConnectOptions{URL: f.NATS, Auth: f.Login, Timeout: f.Wait}
}

func (f *Flags) logger(w io.Writer) *slog.Logger {
	o := &slog.HandlerOptions{Level: f.LogLevel}
	if f.Log == "json" {
		return slog.New(slog.NewJSONHandler(w, o))
	}
	return slog.New(slog.NewTextHandler(w, o))
}

// expandName replaces a name of the form {env:VARIABLE} with the value of that variable. Containers
// that share one definition have no other way to differ in their names.
func (f *Flags) expandName() error {
	match := nameFromEnv.FindStringSubmatch(f.Name)
	if match == nil {
		return nil
	}
	if f.Name = os.Getenv(match[1]); f.Name == "" {
		return protocol.Errorf(protocol.CodeInvalidArgs, "--name is %s, but that variable is empty: set it, or pass the name itself", match[0])
	}
	return nil
}

var nameFromEnv = regexp.MustCompile(`^\{env:(\w+)\}$`)

func (f *Flags) validate() error {
	if f.Wait <= 0 || f.Drain <= 0 {
		return protocol.Errorf(protocol.CodeInvalidArgs, "--wait and --drain-timeout must be positive; got %v and %v", f.Wait, f.Drain)
	}
	return layout.CheckReplicas(f.Replicas)
}
