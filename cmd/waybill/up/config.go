package up

import (
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/waybill-mq/waybill/internal/bind"
	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// ReadConfig updates o from the configuration file at path, if path is not empty, and then from the
// environment. The process settings are:
//
//	data: waybill-data          # data directory
//	listen: 127.0.0.1:4222      # NATS
//	http: 127.0.0.1:8000        # health, readiness, metrics
//	broker_secrets: passwords   # directory of broker secret files
//	webhook_secrets: secrets    # directory of webhook secret files
//	sync: always                # or the interval between fsyncs, such as 2m
//	drain_timeout: 10s          # maximum duration of a shutdown
//	max_payload: 1048576        # bytes per message
//	limits:                     # with 0, the default, only the memory and storage quotas apply
//	  queue_messages: 0         # per queue
//	  queue_bytes: 0
//	  total_messages: 0         # in the mesh: ready, delayed and dead
//	  total_bytes: 0
//
// All other keys configure the whole mesh (see package config). Their values from the file are
// stored in o.Seed, and those from the environment are merged into o.Change. For an unknown key or
// invalid value, ReadConfig returns an INVALID_ARGS error that names the file, line and key, or the
// environment variable.
func ReadConfig(path string, o *Options) (warnings []string, err error) {
	sources, err := config.Read(path, Keys(o), o.Change)
	if err != nil {
		return nil, err
	}
	o.Seed, o.Change = sources.Seed, sources.Change
	return sources.Warnings, nil
}

// Keys returns the configuration keys of the process. Their parsed values are stored in o.
func Keys(o *Options) []config.Key {
	limit := func(name, doc string, target *int64) config.Key {
		return config.Key{Name: name, Kind: config.Number, Default: int64(0), Max: math.MaxInt64, Doc: doc + "; with 0 only the memory and storage quotas apply.", Set: into(target)}
	}
	return []config.Key{
		{Name: "data", Default: DefaultData, Check: config.NotEmpty, Doc: "Data directory.", Set: into(&o.Data)},
		{Name: "listen", Default: DefaultListen, Check: addressValidator("listen", "NATS"), Doc: "NATS listen address.", Set: into(&o.Listen)},
		{Name: "http", Default: DefaultHTTP, Check: addressValidator("http", "HTTP"), Doc: "HTTP listen address.", Set: into(&o.HTTP)},
		{Name: "broker_secrets", Default: "", Check: config.NotEmpty, Doc: "Directory of the files that broker URLs refer to as {file:NAME}; none by default.", Set: into(&o.BrokerSecrets)},
		{Name: "webhook_secrets", Default: "", Check: config.NotEmpty, Doc: "Directory of webhook secret files; none by default.", Set: into(&o.WebhookSecrets)},
		{
			Name: "sync", Default: "always", Doc: "Fsync policy: always (before each publish is acknowledged) or an interval such as 2m.",
			Set: typedSetter(func(value string) error { return o.Sync.UnmarshalText([]byte(value)) }),
		},
		{
			Name: "drain_timeout", Default: DefaultDrain.String(), Check: validateDuration, Doc: "Maximum duration of a graceful shutdown.",
			Set: typedSetter(func(value string) (err error) { o.Drain, err = time.ParseDuration(value); return err }),
		},
		{
			Name: "max_payload", Kind: config.Number, Default: int64(protocol.DefaultMaxPayload), Min: 1, Max: math.MaxInt32, Doc: "Maximum payload size in bytes.",
			Set: typedSetter(func(value int64) error { o.MaxPayload = int(value); return nil }),
		},
		{Name: "limits", Kind: config.Section, Doc: "Quotas on stored messages.", Keys: []config.Key{
			limit("queue_messages", "Maximum number of messages per queue", &o.Limits.QueueMessages),
			limit("queue_bytes", "Maximum number of bytes per queue", &o.Limits.QueueBytes),
			limit("total_messages", "Maximum number of ready, delayed and dead messages in the mesh", &o.Limits.TotalMessages),
			limit("total_bytes", "Maximum number of bytes in the mesh", &o.Limits.TotalBytes),
		}},
	}
}

// into returns a setter that stores a key's value in target.
func into[T any](target *T) func(any) error {
	return typedSetter(func(value T) error { *target = value; return nil })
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

// addressValidator returns a function that validates a listen address as Start would.
func addressValidator(name, what string) func(string) error {
	return func(s string) error {
		host, _, err := SplitAddress(name, s)
		if err != nil {
			return err
		}
		return bind.Check(what, host, false, false, nil)
	}
}

func validateDuration(s string) error {
	if d, err := time.ParseDuration(s); err != nil || d <= 0 {
		return errors.New("must be a positive duration, such as 10s")
	}
	return nil
}
