package up

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"strings"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/internal/nats/natsserver"
	"github.com/waybill-mq/waybill/internal/security/certs"
	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/typed"
	"github.com/waybill-mq/waybill/services/gateway"
	"github.com/waybill-mq/waybill/services/router"
)

// ReadConfig updates o from the configuration file at path, if path is not empty, and then from the
// environment. Keys lists the settings of the process. All other keys configure the whole mesh (see
// package config). Their values from the file are stored in o.Seed, and those from the environment
// are merged into o.Change. For an unknown key or invalid value, ReadConfig returns an INVALID_ARGS
// error that names the file, line and key, or the environment variable.
func ReadConfig(path string, o *Options) (warnings []string, err error) {
	if path != "" {
		file, err := ReadFile(path, o)
		if err != nil {
			return nil, err
		}
		warnings = file.Warnings
	}
	environment, err := config.ReadEnv(os.LookupEnv, Keys(o))
	o.Change = environment.Merge(o.Change)
	return warnings, err
}

// ReadFile is like ReadConfig but ignores the environment, and returns the parsed file. Relative
// paths in the process settings are relative to the file's directory.
func ReadFile(path string, o *Options) (*config.File, error) {
	file, err := config.ReadFile(path, keys(o, filepath.Dir(path)))
	if err == nil {
		o.Seed = file.Document
	}
	return file, err
}

// Keys returns the configuration keys of the process. Their parsed values are stored in o.
func Keys(o *Options) []config.Key { return keys(o, ".") }

// keys is like Keys, but resolves relative paths against dir.
func keys(o *Options, dir string) []config.Key {
	path := func(name, doc string, target *string) config.Key {
		return config.Key{Name: name, Check: config.NotEmpty, Doc: doc, Set: typedSetter(func(value string) error { *target = resolvePath(dir, value); return nil })}
	}
	data := path("data", "Data directory.", &o.Data)
	data.Default = DefaultData
	usersFile := path("users_file", "JSON file with the initial users, as written by waybill init. Setting it requires every client to log in. "+
		"An entry applies once, at the first start with its key: it adds the user or replaces the user's credentials.", &o.UsersFile)
	usersFile.Required = true // an empty auth section would not enable authentication
	return checked(o, []config.Key{
		data,
		{Name: "listen", Default: DefaultListen, Check: addressValidator("listen"), Doc: "NATS listen address. A host other than loopback requires tls and auth, or --insecure.", Set: into(&o.Listen)},
		{Name: "http", Default: DefaultHTTP, Check: addressValidator("http"), Doc: "HTTP listen address. A host other than loopback requires tls and auth, or --insecure.", Set: into(&o.HTTP)},
		{
			Name: "http_advertise", Check: validateHasPort, Set: into(&o.HTTPAdvertise),
			Doc: "HOST:PORT of the console and API in the startup output, such as the published port of a container. Of several hosts, separated by commas, the first is used.",
		},
		{Name: "tls", Kind: config.Section, Doc: "TLS for NATS and HTTP. New connections use the current contents of the files.", Keys: []config.Key{
			path("cert_file", "PEM file with the server's certificate chain.", &o.CertFile),
			path("key_file", "PEM file with the certificate's private key.", &o.KeyFile),
		}},
		{Name: "auth", Kind: config.Section, Doc: "Authentication for NATS and HTTP.", Keys: []config.Key{usersFile}},
		{Name: "name", Doc: "Name of this node. A cluster node needs a unique name and keeps it as long as its data directory.", Set: into(&o.Name)},
		{Name: "cluster_listen", Doc: "Address on which this cluster node accepts other nodes. A host other than loopback requires cluster_tls or --insecure.", Set: into(&o.ClusterListen)},
		{Name: "peers", Kind: config.Texts, Doc: "Cluster addresses of all three or five nodes. This node's own address is optional.", Set: into(&o.Peers)},
		{Name: "cluster_advertise", Doc: "Cluster address that other nodes dial, if it differs from cluster_listen.", Set: into(&o.ClusterAdvertise)},
		{Name: "advertise", Doc: "NATS address of this cluster node that is announced to clients for failover. Default: listen, or none if its host is a wildcard.", Set: into(&o.Advertise)},
		{Name: "cluster_tls", Kind: config.Section, Doc: "Mutual TLS between cluster nodes; not used by a single node. New connections use the current certificate and key.", Keys: []config.Key{
			path("cert_file", "PEM file with a certificate for the DNS name "+certs.NodeName+", for both server and client authentication.", &o.ClusterCertFile),
			path("key_file", "PEM file with the certificate's private key.", &o.ClusterKeyFile),
			path("ca_file", "PEM file with the only CAs that may issue node certificates. It is read at startup.", &o.ClusterCAFile),
		}},
		{Name: "allowed_hosts", Kind: config.Texts, Doc: "Hosts that HTTP requests may name in their Host header, besides loopback hosts; * allows all.", Set: into(&o.AllowedHosts)},
		{Name: "trace_url", Doc: "URL of a trace in your tracing UI, for links in the console; {trace_id} and {span_id} are replaced.", Set: into(&o.TraceURL)},
		{Name: "webhook_allow", Kind: config.Texts, Doc: "The only targets that webhooks may call: CIDR ranges, IP addresses, host names or *.suffix.", Set: into(&o.WebhookAllow)},
		{Name: "webhook_deny", Kind: config.Texts, Doc: "Targets that webhooks may not call, even if webhook_allow lists them.", Set: into(&o.WebhookDeny)},
		path("webhook_secrets", "Directory of webhook secret files; none by default.", &o.WebhookSecrets),
		path("broker_secrets", "Directory of the files that broker URLs refer to as {file:NAME}; none by default.", &o.BrokerSecrets),
		{
			Name: "metrics_routes", Kind: config.Number, Default: int64(gateway.DefaultMetricsRoutes), Min: 1, Max: wire.MaxStatsRoutes,
			Doc: "Number of routes that get their own series in /metrics. The others are summed.",
			Set: typedSetter(func(value int64) error { o.MetricsRoutes = int(value); return nil }),
		},
		{
			Name: "replicas", Kind: config.Number, Default: int64(0), Max: layout.MaxReplicas,
			Doc: "Number of nodes that store a copy of the data, fixed when the mesh is created. 0 selects the stored value, initially 3 in a cluster and 1 otherwise.",
			Set: typedSetter(func(value int64) error { o.Replicas = int(value); return nil }),
		},
		{
			Name: "shards", Kind: config.Number, Default: int64(0), Max: layout.MaxShards,
			Doc: "Number of router shards, fixed when the mesh is created. 0 selects the stored value, initially 1 on a single node and 6 on a cluster.",
			Set: typedSetter(func(value int64) error { o.Shards = int(value); return nil }),
		},
		{
			Name: "sync", Default: "always", Doc: "Fsync policy: always (before each publish is acknowledged) or an interval such as 2m.",
			Set: typedSetter(func(value string) (err error) { o.Sync, err = ParseSync(value); return err }),
		},
		{
			Name: "scrub_rate", Kind: config.Number, Parse: config.ParseSize, Default: int64(natsserver.DefaultScrubRate), Max: math.MaxInt32,
			Doc: "Bytes per second at which stored data is read again to detect damage; 0 disables scrubbing.",
			Set: typedSetter(func(value int64) error { o.ScrubRate = cmp.Or(value, -1); return nil }),
		},
		{
			Name: "drain_timeout", Default: DefaultDrain.String(), Check: validateDuration, Doc: "Time that a shutdown waits for in-flight work before it closes the store.",
			Set: typedSetter(func(value string) (err error) { o.Drain, err = typed.ParseDuration(value); return err }),
		},
		{
			Name: "stall_threshold", Default: router.DefaultStallThreshold.String(), Check: validateDuration,
			Doc: "Time for which a queue with ready messages and idle workers must deliver nothing before it is reported as stalled; at least 1s.",
			Set: typedSetter(func(value string) (err error) { o.StallThreshold, err = typed.ParseDuration(value); return err }),
		},
		{
			Name: "max_payload", Kind: config.Number, Parse: config.ParseSize, Default: int64(protocol.DefaultMaxPayload), Min: 1, Max: math.MaxInt32,
			Doc: "Maximum payload size in bytes. The builtin broker accepts at most 1.7 MiB, and remote brokers 7.9 MiB. A larger value fails config check, and is lowered with a warning at startup.",
			Set: typedSetter(func(value int64) error { o.MaxPayload = int(value); return nil }),
		},
		{Name: "limits", Kind: config.Section, Doc: "Quotas on stored messages.", Keys: limitKeys(o)},
	})
}

func limitKeys(o *Options) []config.Key {
	limit := func(name, doc string, target *int64) config.Key {
		return config.Key{Name: name, Kind: config.Number, Default: int64(0), Max: math.MaxInt64, Doc: doc + "; with 0 only the memory and storage quotas apply.", Set: into(target)}
	}
	return []config.Key{
		limit("queue_messages", "Maximum number of messages per queue", &o.Limits.QueueMessages),
		limit("queue_bytes", "Maximum number of bytes per queue", &o.Limits.QueueBytes),
		{
			Name: "storage_bytes", Kind: config.Number, Default: int64(0), Max: math.MaxInt64, Set: into(&o.Limits.StorageBytes),
			Doc: "Lowers the storage limit to this many bytes, at least 1048576. A third of that limit is the storage quota. With 0, the limit is derived from the storage of NATS.",
		},
		{
			Name: "execution_routes", Kind: config.Number, Default: int64(router.DefaultExecutionRoutes), Min: 1, Max: math.MaxInt32,
			Doc: "Maximum number of routes per execution. An execution that already has more keeps them.", Set: into(&o.Limits.ExecutionRoutes),
		},
	}
}

// into returns a setter that stores a key's value in target.
func into[T any](target *T) func(any) error {
	return typedSetter(func(value T) error { *target = value; return nil })
}

// checked wraps the setters of keys and of their nested keys, so that a value that Start would refuse is an error of
// its key and leaves o unchanged. It returns keys.
func checked(o *Options, keys []config.Key) []config.Key {
	for i, key := range keys {
		if key.Set == nil {
			checked(o, key.Keys)
			continue
		}
		keys[i].Set = func(value any) error {
			previous := *o
			err := cmp.Or(key.Set(value), o.check())
			if err != nil {
				*o = previous
			}
			return err
		}
	}
	return keys
}

func typedSetter[T any](take func(T) error) func(any) error {
	return func(value any) error {
		v, ok := value.(T)
		if !ok {
			return fmt.Errorf("unexpected type %T", value)
		}
		return take(v)
	}
}

// addressValidator returns a function that validates the format of a listen address. Start decides
// whether the host is allowed, because that also depends on flags.
func addressValidator(name string) func(string) error {
	return func(s string) error {
		_, _, err := SplitAddress(name, s)
		return err
	}
}

func validateHasPort(s string) error {
	if i := strings.LastIndexByte(s, ':'); i < 1 || i == len(s)-1 || strings.Contains(s, "://") {
		return errors.New("must be HOST:PORT, such as localhost:8000")
	}
	return nil
}

func validateDuration(s string) error {
	d, err := typed.ParseDuration(s)
	if err == nil && d == 0 {
		return errors.New("must be a positive duration, such as 10s")
	}
	return err
}
