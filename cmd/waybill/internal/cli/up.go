package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"github.com/waybill-mq/waybill/cmd/waybill/setup"
	"github.com/waybill-mq/waybill/cmd/waybill/up"
	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/internal/daemon"
	"github.com/waybill-mq/waybill/internal/nats/natsserver"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

type upCmd struct {
	nodeFlags
	HTTP                string             `name:"http" help:"HTTP listen address for the console, the API, /docs/, health checks and metrics; port 0 picks a free port. Default 127.0.0.1:8000." placeholder:"HOST:PORT"`
	Config              string             `help:"YAML configuration file; flags take precedence. The keys that Waybill stores, such as brokers and queues, apply only if no configuration is stored yet; change them later with waybill config apply." placeholder:"FILE" type:"path"`
	Replicas            int                `help:"Number of nodes that store a copy of the data, at most 5. Fixed when the mesh is created. Default: the stored value, initially 3 in a cluster and 1 otherwise." placeholder:"N"`
	Shards              int                `help:"Number of router shards, at most 256. Fixed when the mesh is created. Default: the stored value, initially 1 on a single node and 6 on a cluster." placeholder:"N"`
	DrainTimeout        time.Duration      `help:"Time that a shutdown waits for in-flight work before it closes the store. Default 10s." placeholder:"DURATION"`
	ActivationTimeout   *config.DurationMs `help:"Set the default delivery timeout of observers (durable topic subscribers). The value is stored; initially 30s." placeholder:"TIME"`
	ObserverGrace       *config.DurationMs `help:"Set how long the id of an observer (durable topic subscriber) stays reserved after its worker disconnects. The value is stored; initially 30s." placeholder:"TIME"`
	SubscriberRetention *config.DurationMs `help:"Set how long the queue of an offline topic subscriber keeps receiving new messages. The value is stored; initially 30s." placeholder:"TIME"`
	BrokerSecrets       string             `help:"Directory of the files that broker URLs refer to as {file:NAME}." placeholder:"DIR" type:"path"`
	AuditRetention      time.Duration      `help:"Set how long audit log entries are kept, at least 1h. The value is stored; initially 2160h (90 days)." placeholder:"DURATION"`
	WebhookSecrets      string             `help:"Directory of files with webhook signing secrets. Secrets in these files are not stored in NATS." placeholder:"DIR" type:"path"`
	WebhookAllow        []string           `help:"Let webhooks call only these targets: CIDR ranges, IP addresses, host names or *.suffix. Repeat the flag for several." placeholder:"TARGET"`
	WebhookDeny         []string           `help:"Never let webhooks call these targets, even if --webhook-allow lists them. Repeat the flag for several." placeholder:"TARGET"`
	AllowedHosts        []string           `help:"Hosts that HTTP requests may name in their Host header, besides loopback hosts; * allows all." placeholder:"HOST"`
	MetricsRoutes       int                `help:"Number of routes that get their own series in /metrics, at most 1024. The others are summed. Default 500." placeholder:"N"`
	TraceURL            string             `name:"trace-url" help:"URL of a trace in your tracing UI, for links in the console; {trace_id} and {span_id} are replaced." placeholder:"URL"`
	AwaitRestore        bool               `env:"WAYBILL_AWAIT_RESTORE" help:"Do not create a new mesh: start only NATS until waybill restore has finished. Has no effect once the mesh exists."`
}

func (c *upCmd) Run(a *app) error {
	o, err := c.options(a)
	if err != nil {
		return err
	}
	defer daemon.TuneGC()()
	m, err := up.Start(a.ctx, o)
	if err != nil {
		return nodeStartupError(a, "up", &o, err)
	}
	if err := a.show(endpointsOf(a, m), func() { announce(a, m) }); err != nil {
		return errors.Join(err, m.Stop(context.Background()))
	}
	select {
	case <-a.ctx.Done():
		a.hintf(shutdownHint)
	case <-m.Failed():
		a.hintf("%v", m.Err())
	}
	if err := m.Stop(context.Background()); err != nil {
		return err
	}
	return m.Err()
}

// checkNotSecured returns FORBIDDEN if o would serve a directory of waybill init, or its data
// directory, without authentication. Unlike the server's own check, it applies before the mesh's
// first start and can name the configuration file.
func checkNotSecured(o *up.Options) error {
	if o.UsersFile != "" || o.Insecure {
		return nil
	}
	data, err := filepath.Abs(cmp.Or(o.Data, up.DefaultData))
	if err != nil {
		return err
	}
	for _, dir := range []string{data, filepath.Dir(data)} {
		if secured, err := setup.Read(dir); err == nil && secured.UsersFile != "" && (dir == data || secured.Data == data) {
			return protocol.Errorf(protocol.CodeForbidden, "%s belongs to a mesh that requires authentication: start it with --config %s, or accept the risk with --insecure",
				data, shellQuote(filepath.Join(dir, setup.ConfigFile)))
		}
	}
	return nil
}

// restart executes the program again in this process, or exits if it is shutting down. Neither waits for the disk.
func (a *app) restart() error {
	program, err := os.Executable()
	if err != nil {
		return err
	}
	shutDownSockets()
	if a.ctx.Err() != nil {
		a.hintf("stopped without a handover because of this node's fault; no confirmed message is lost")
		os.Exit(0) // a normal return would wait for the store
	}
	return syscall.Exec(program, os.Args, os.Environ()) //nolint:gosec // the program's own arguments
}

var errInterrupted = errors.New("interrupted during startup")

// startupError returns the error to report for a failed start. It adds a remedy if the store is
// corrupt.
func startupError(a *app, command string, err error) error {
	if a.ctx.Err() != nil {
		return errInterrupted
	}
	_, store := errors.AsType[*natsserver.StoreError](err)
	_, log := errors.AsType[*ledger.CorruptionError](err)
	if store || log {
		return fmt.Errorf("%w\n  next: restore the data directory from a backup, or drop the unreadable data with waybill %s --accept-loss", err, command)
	}
	return err
}

// options merges the defaults, the file, the environment and the flags, in increasing order of
// precedence.
func (c *upCmd) options(a *app) (up.Options, error) {
	o := up.Options{AcceptLoss: c.AcceptLoss, Insecure: c.Insecure, AuditRetention: c.AuditRetention}
	if c.AwaitRestore {
		o.AwaitRestore = func(url string) { a.hintf("waiting for a restore; run waybill restore FILE --nats %s", url) }
	}
	o.Change = config.Overrides{
		ActivationTimeoutMs: (*int64)(c.ActivationTimeout), ObserverGraceMs: (*int64)(c.ObserverGrace),
		SubscriberRetentionMs: (*int64)(c.SubscriberRetention),
	}.Document()
	warnings, err := up.ReadConfig(c.Config, &o)
	if err != nil {
		return o, err
	}
	for _, text := range warnings {
		a.hintf("%s", text)
	}
	override(&o.HTTP, c.HTTP)
	override(&o.BrokerSecrets, c.BrokerSecrets)
	override(&o.WebhookSecrets, c.WebhookSecrets)
	overrideList(&o.WebhookAllow, c.WebhookAllow)
	overrideList(&o.WebhookDeny, c.WebhookDeny)
	overrideList(&o.AllowedHosts, c.AllowedHosts)
	override(&o.MetricsRoutes, c.MetricsRoutes)
	override(&o.TraceURL, c.TraceURL)
	override(&o.Replicas, c.Replicas)
	override(&o.Shards, c.Shards)
	override(&o.Drain, c.DrainTimeout)
	if c.DrainTimeout < 0 {
		return o, protocol.Errorf(protocol.CodeInvalidArgs, "invalid --drain-timeout %v: must be positive", c.DrainTimeout)
	}
	err = c.apply(a, &o)
	return o, err
}

// override sets *target to value unless value is zero.
func override[T comparable](target *T, value T) {
	var zero T
	if value != zero {
		*target = value
	}
}

// overrideList sets *target to values unless there are none.
func overrideList(target *[]string, values []string) {
	if len(values) > 0 {
		*target = values
	}
}

// endpoints is the JSON output of waybill up.
type endpoints struct {
	Version    string `json:"version"`
	NATS       string `json:"nats"`
	HTTP       string `json:"http"`
	Data       string `json:"data"`
	Durability string `json:"durability"`
}

func endpointsOf(a *app, m *up.Mesh) endpoints {
	return endpoints{Version: a.version, NATS: m.NATS(), HTTP: m.HTTP(), Data: m.Data(), Durability: m.Durability()}
}

func announce(a *app, m *up.Mesh) {
	a.printf("waybill %s is up: NATS %s, HTTP %s, data in %s", a.version, m.NATS(), m.HTTP(), m.Data())
	if m.RequiresLogin() {
		a.printf("%s; clients must log in; check the status with %s/readyz", m.Durability(), m.HTTP())
	} else {
		a.printf("%s; check the status with `%s`, %s/readyz and %s/metrics", m.Durability(), command(m.NATS(), "queue ls"), m.HTTP(), m.HTTP())
	}
	a.printf("open the console at %s/", m.HTTP())
}
