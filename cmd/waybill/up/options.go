package up

import (
	"cmp"
	"log/slog"
	"net"
	"path/filepath"
	"strconv"
	"time"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/internal/daemon"
	"github.com/waybill-mq/waybill/internal/nats/natsserver"
	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/typed"
	"github.com/waybill-mq/waybill/services/gateway"
	"github.com/waybill-mq/waybill/services/router"
)

// Defaults for Options.
const (
	DefaultData   = "waybill-data" // relative to the working directory
	DefaultListen = "127.0.0.1:4222"
	DefaultHTTP   = gateway.DefaultListen
	DefaultDrain  = 10 * time.Second
)

// Options configures Start.
type Options struct {
	// Data is the data directory, which is created if necessary. Only one process can use it at a
	// time. The default is DefaultData.
	Data string
	// Listen and HTTP are the <host>:<port> addresses of NATS and the gateway. Port 0 picks a free
	// port. A host other than loopback requires both authentication and TLS, or Insecure. The
	// defaults are DefaultListen and DefaultHTTP.
	Listen string
	HTTP   string
	// HTTPAdvertise is the <host>:<port> at which users reach the gateway, if it differs from HTTP. It
	// affects only Mesh.HTTP. Of several hosts, separated by commas, the first is used.
	HTTPAdvertise string
	// Name is the name of the NATS server and of each service instance. A cluster node requires a
	// unique name, which is fixed for its data directory. The default is generated and stored.
	Name string
	// ClusterListen and Peers make the process a cluster node. ClusterListen is the <host>:<port> on
	// which it accepts other nodes. Peers are the addresses of the other nodes, and optionally its own.
	ClusterListen string
	Peers         []string
	// ClusterAdvertise is the address that other nodes dial, and Advertise the NATS address that is
	// announced to clients; see natsserver.Cluster for the defaults.
	ClusterAdvertise, Advertise string
	// ClusterCertFile, ClusterKeyFile and ClusterCAFile are PEM files that enable mutual TLS between
	// cluster nodes; see certs.LoadNode. A single node does not read them.
	ClusterCertFile, ClusterKeyFile, ClusterCAFile string
	// CertFile and KeyFile are PEM files that enable TLS for NATS and the gateway. New connections
	// use their current contents.
	CertFile, KeyFile string
	// UsersFile enables authentication for NATS and the gateway. It is a JSON file with the initial
	// users, as written by package setup, or a directory of such *.json files.
	UsersFile string
	// Insecure allows any listen address without authentication or TLS, and logs a warning. It also
	// allows starting without UsersFile on data that has been served with authentication.
	Insecure bool
	// AllowedHosts lists the hosts that HTTP requests may name; see gateway.Options.
	AllowedHosts []string
	// MetricsRoutes is the number of routes that have their own series in /metrics; see gateway.Options.
	MetricsRoutes int
	// TraceURL is the template of the console's links to traces; see gateway.Options.
	TraceURL string
	// WebhookAllow and WebhookDeny list the targets that webhooks may and may not call; see
	// gateway.Options.
	WebhookAllow, WebhookDeny []string
	// WebhookSecrets is the directory of webhook secret files; see gateway.Options.
	WebhookSecrets string
	// BrokerSecrets is the directory of broker secret files; see router.Options.
	BrokerSecrets string
	// Replicas is the number of nodes that store a copy of the data, and Shards is the number of router
	// shards. Both are fixed when the mesh is created, and Start returns CONFLICT for a different
	// value. With 0, an existing mesh keeps its value, and a new one gets 6 shards and 3 replicas in a
	// cluster, or 1 of each otherwise.
	Replicas, Shards int
	// Sync is the fsync policy.
	Sync Sync
	// Limits are optional quotas in addition to those derived from memory and storage.
	Limits router.Limits
	// MaxPayload is the maximum payload size in bytes. The default is protocol.DefaultMaxPayload.
	MaxPayload int
	// StallThreshold is the time after which a queue is reported as stalled; see router.Options.
	StallThreshold time.Duration
	// Seed is the initial mesh configuration, used only if none is stored. Change is applied to the
	// configuration at every start.
	Seed, Change config.Document
	// AuditRetention is how long audit log entries are kept; see registry.Options.
	AuditRetention time.Duration
	// Drain limits how long Stop waits for in-flight work and for a handover to other nodes.
	// The default is DefaultDrain.
	Drain time.Duration
	// Health is the <host>:<port> at which Start serves /healthz and /readyz for this process, over plain HTTP and
	// without a login. By default, only the gateway serves probes.
	Health string
	// ShutdownDelay is how long Stop keeps serving while /readyz fails, before Drain begins. The default is 0.
	ShutdownDelay time.Duration
	// AcceptLoss allows starting on a corrupt store by dropping unreadable data.
	AcceptLoss bool
	// ScrubRate is the rate, in bytes per second, at which stored data is read again to detect damage. The default
	// is 4 MiB/s, and a negative value disables scrubbing.
	ScrubRate int64
	// Restart replaces the process with a new one that has the same options and the current environment, or ends the
	// process if it is shutting down. It returns only if it fails. A cluster node with a fault calls it to go on standby.
	// Without it, the mesh fails, and its next start is on standby.
	Restart func() error
	// AwaitRestore, if not nil, delays the services until NATS holds a mesh, which waybill restore must
	// supply. It is called with the NATS URL if Start has to wait.
	AwaitRestore func(url string)
	// Version is the version that the services report. The default is the version of this module, or
	// "dev" in a build from a checkout.
	Version string
	Logger  *slog.Logger // nil discards the log
}

func (o Options) withDefaults() Options {
	o.Data = absolute(cmp.Or(o.Data, DefaultData))
	o.Listen = cmp.Or(o.Listen, DefaultListen)
	o.HTTP = cmp.Or(o.HTTP, DefaultHTTP)
	if host, port, err := SplitAddress("http", o.HTTP); err == nil {
		o.HTTP = net.JoinHostPort(host, strconv.Itoa(port)) // an empty host means loopback
	}
	o.Drain = cmp.Or(o.Drain, DefaultDrain)
	o.Version = daemon.Version(o.Version)
	o.Logger = cmp.Or(o.Logger, slog.New(slog.DiscardHandler))
	return o
}

// check returns INVALID_ARGS if a process setting of o is invalid, whatever the settings that o omits. It reads no file.
func (o Options) check() error {
	_, routerErr := router.New(router.Options{Shards: o.Shards, StallThreshold: o.StallThreshold, Limits: o.Limits})
	_, gatewayErr := gateway.New(gateway.Options{AllowedHosts: o.AllowedHosts, TraceURL: o.TraceURL, WebhookAllow: o.WebhookAllow, WebhookDeny: o.WebhookDeny})
	return cmp.Or(layout.CheckReplicas(o.Replicas), daemon.CheckShutdownDelay(o.ShutdownDelay), routerErr, gatewayErr, natsserver.CheckNode(o.Name, o.clusterAddresses()))
}

// IsClustered reports whether o has a setting that applies only to a cluster node.
func (o Options) IsClustered() bool {
	return o.ClusterListen != "" || len(o.Peers) > 0 || o.ClusterAdvertise != "" || o.Advertise != ""
}

// absolute returns the absolute form of path, or path itself if that fails.
func absolute(path string) string {
	if abs, err := filepath.Abs(path); err == nil {
		return abs
	}
	return path
}

// Sync is the interval between fsyncs. The zero value fsyncs before each acknowledgement, so that a
// power failure loses no acknowledged publish. With any other value, a power failure may lose the
// publishes since the last fsync.
type Sync time.Duration

// ParseSync parses "always" or a positive duration such as 2m.
func ParseSync(s string) (Sync, error) {
	if typed.Word(s) == "always" {
		return 0, nil
	}
	d, err := typed.ParseDuration(s)
	if err != nil || d <= 0 {
		return 0, protocol.Errorf(protocol.CodeInvalidArgs, "invalid sync %q: must be always (fsync before each acknowledgement) or a duration such as 2m", s)
	}
	return Sync(d), nil
}

// String describes the durability guarantee of s.
func (s Sync) String() string {
	if s == 0 {
		return "publishes are on disk (fsync) before they are acknowledged"
	}
	return "publishes are written before they are acknowledged and on disk within " + time.Duration(s).String() + ": a power failure may lose the most recent ones"
}

// SplitAddress splits <host>:<port>; an empty host means 127.0.0.1. For an invalid address it
// returns an INVALID_ARGS error that names setting.
func SplitAddress(setting, address string) (host string, port int, err error) {
	host, text, err := net.SplitHostPort(address)
	if err == nil {
		port, err = strconv.Atoi(text)
	}
	if err != nil || port < 0 || port > 65535 {
		return "", 0, protocol.Errorf(protocol.CodeInvalidArgs, "invalid %s address %q: must be <host>:<port>, such as 127.0.0.1:4222 (port 0 picks a free port)", setting, address)
	}
	return cmp.Or(host, "127.0.0.1"), port, nil
}

// UnmarshalText parses text with ParseSync.
func (s *Sync) UnmarshalText(text []byte) (err error) {
	*s, err = ParseSync(string(text))
	return err
}
