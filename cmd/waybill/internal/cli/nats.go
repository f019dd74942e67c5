package cli

import (
	"context"
	"errors"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/waybill-mq/waybill/cmd/waybill/setup"
	"github.com/waybill-mq/waybill/cmd/waybill/up"
	"github.com/waybill-mq/waybill/internal/daemon"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/natsserver"
)

type natsCmd struct {
	nodeFlags
	Config string `help:"YAML configuration file, such as that of waybill init. Only data, listen, sync, scrub_rate, tls, auth and the keys of a cluster node apply; flags take precedence." placeholder:"FILE" type:"path"`
}

// natsStopTimeout limits how long NATS may take to hand over to other nodes and close its store.
const natsStopTimeout = 30 * time.Second

func (c *natsCmd) Run(a *app) error {
	o, err := c.options(a)
	if err != nil {
		return err
	}
	var started atomic.Pointer[natsserver.Server]
	stopProbes, err := daemon.ServeProbes(a.ctx, o.Health, o.Logger, func() string { return natsUnreadyReason(a.ctx, started.Load()) })
	if err != nil {
		return err
	}
	defer stopProbes()
	s, err := up.StartNATS(a.ctx, o)
	if err != nil {
		return nodeStartupError(a, "nats", &o, err)
	}
	started.Store(s)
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
	s.SetStopping()
	a.hintf(shutdownHint)
	mesh.Sleep(context.WithoutCancel(a.ctx), o.ShutdownDelay)
	return stopNATS(s)
}

// natsUnreadyReason returns "" if s is ready. s is nil during the start, and running ends when the shutdown begins.
func natsUnreadyReason(running context.Context, s *natsserver.Server) string {
	switch {
	case running.Err() != nil:
		return daemon.ReasonStopping
	case s == nil:
		return daemon.ReasonStarting
	default:
		return s.UnreadyReason()
	}
}

// options merges the defaults, the file, the environment and the flags, in increasing order of
// precedence.
func (c *natsCmd) options(a *app) (up.Options, error) {
	o := up.Options{AcceptLoss: c.AcceptLoss, Insecure: c.Insecure}
	o.Data, _ = filepath.Abs(up.DefaultData) // on failure it is empty, which selects the same default
	if err := c.readFile(a, &o); err != nil {
		return o, err
	}
	_, err := up.ReadConfig("", &o)
	if err == nil && c.Listen != "" {
		_, _, err = up.SplitAddress("--listen", c.Listen)
	}
	if err == nil {
		err = c.apply(a, &o)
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
