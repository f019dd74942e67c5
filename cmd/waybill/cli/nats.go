package cli

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/cmd/waybill/setup"
	"github.com/waybill-mq/waybill/cmd/waybill/up"
	"github.com/waybill-mq/waybill/internal/natsserver"
)

type natsCmd struct {
	Data       string     `help:"Data directory; only one process can use it at a time. Default ./waybill-data." placeholder:"DIR" type:"path"`
	Listen     string     `help:"NATS listen address; port 0 picks a free port. Default 127.0.0.1:4222." placeholder:"HOST:PORT"`
	Sync       string     `help:"Fsync policy: always (before each write is acknowledged) or an interval such as 2m. Default always." placeholder:"always|DURATION"`
	Config     string     `help:"YAML configuration file, such as that of waybill init. Only data, listen, sync, scrub_rate, tls, auth and the keys of a cluster node apply; flags take precedence." placeholder:"FILE" type:"path"`
	Insecure   bool       `help:"Allow a listen address other than loopback without authentication and TLS, and allow serving the data of a secured mesh without authentication. Anyone who can connect may read and publish messages."`
	AcceptLoss bool       `help:"Start even if the store is corrupt, dropping unreadable data."`
	LogLevel   slog.Level `default:"warn" help:"Minimum log level: debug, info, warn or error. Default warn."`

	Node nodeFlags `embed:""`
}

// natsStopTimeout limits how long NATS may take to hand over to other nodes and close its store.
const natsStopTimeout = 30 * time.Second

func (c *natsCmd) Run(a *app) error {
	o, err := c.options(a)
	if err != nil {
		return err
	}
	if err := checkNotSecured(&o); err != nil {
		return err
	}
	s, err := up.StartNATS(a.ctx, o)
	if err != nil {
		return nodeStartupError(a, "nats", &o, err)
	}
	flags := "--nats " + s.URL()
	if o.UsersFile != "" {
		flags += " --nkey " + setup.ServiceKeyFile
	}
	if o.CertFile != "" {
		flags += " --tlsca " + setup.CAFile
	}
	a.printf("NATS is up: %s, data in %s", s.URL(), o.Data)
	a.printf("%s; now start the services: waybill-registry, waybill-retry, waybill-dlq, waybill-router and waybill-gateway, each with %s", o.Durability(), flags)
	if o.UsersFile != "" {
		a.printf("waybill-gateway also needs --auth")
	}
	if err := s.Watch(a.ctx.Done()); err != nil {
		return errors.Join(err, stopNATS(s))
	}
	a.hintf("shutting down; send a second signal to exit immediately")
	return stopNATS(s)
}

// options merges the defaults, the file, the environment and the flags, in increasing order of
// precedence.
func (c *natsCmd) options(a *app) (up.Options, error) {
	o := up.Options{Version: a.version, Logger: a.log(c.LogLevel), Restart: a.restart, AcceptLoss: c.AcceptLoss, Insecure: c.Insecure}
	o.Data, _ = filepath.Abs(up.DefaultData) // on failure it is empty, which selects the same default
	if err := c.readFile(a, &o); err != nil {
		return o, err
	}
	_, err := up.ReadConfig("", &o)
	c.Node.apply(&o)
	override(&o.Data, c.Data)
	override(&o.Listen, c.Listen)
	if err == nil && c.Listen != "" {
		_, _, err = up.SplitAddress("--listen", c.Listen)
	}
	if err == nil && c.Sync != "" {
		o.Sync, err = up.ParseSync(c.Sync)
	}
	return o, err
}

// readFile applies the --config file, if there is one, and reports the keys that NATS does not use.
func (c *natsCmd) readFile(a *app, o *up.Options) error {
	if c.Config == "" {
		return nil
	}
	file, err := up.ReadFile(c.Config, o)
	if err != nil {
		return err
	}
	unused := slices.DeleteFunc(append(file.ProcessKeys, slices.Sorted(maps.Keys(file.Document))...), func(key string) bool {
		return slices.Contains([]string{"data", "listen", "sync", "scrub_rate", "tls", "auth", "name", "cluster_listen", "peers", "cluster_advertise", "advertise", "cluster_tls"}, key)
	})
	if len(unused) > 0 {
		a.hintf("waybill nats does not use these keys of %s; set them on the services instead: %s", c.Config, strings.Join(unused, ", "))
	}
	return nil
}

func stopNATS(s *natsserver.Server) error {
	ctx, cancel := context.WithTimeout(context.Background(), natsStopTimeout)
	defer cancel()
	return errors.Join(s.Leave(ctx, func(context.Context) error { return nil }), s.Stop(ctx))
}
