package cli

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/waybill-mq/waybill/cmd/waybill/up"
	"github.com/waybill-mq/waybill/internal/natsserver"
)

type natsCmd struct {
	Data       string     `default:"waybill-data" help:"Data directory; only one process can use it at a time. Default ./waybill-data." placeholder:"DIR" type:"path"`
	Listen     string     `default:"127.0.0.1:4222" help:"NATS listen address; port 0 picks a free port. Default 127.0.0.1:4222." placeholder:"HOST:PORT"`
	Sync       string     `default:"always" help:"Fsync policy: always (before each write is acknowledged) or an interval such as 2m. Default always." placeholder:"always|DURATION"`
	AcceptLoss bool       `help:"Start even if the store is corrupt, dropping unreadable data."`
	LogLevel   slog.Level `default:"warn" help:"Minimum log level: debug, info, warn or error. Default warn."`
}

// natsStopTimeout limits how long NATS may take to close its store.
const natsStopTimeout = 30 * time.Second

func (c *natsCmd) Run(a *app) error {
	sync, err := up.ParseSync(c.Sync)
	if err != nil {
		return err
	}
	host, port, err := up.SplitAddress("--listen", c.Listen)
	if err != nil {
		return err
	}
	s, err := natsserver.Start(a.ctx, natsserver.Options{
		DataDir: c.Data, Host: host, Port: cmp.Or(port, -1),
		SyncInterval: time.Duration(sync), AcceptLoss: c.AcceptLoss, UseWholeDisk: true, Logger: a.log(c.LogLevel),
	})
	if err != nil {
		return startupError(a, "nats", err)
	}
	a.printf("NATS is up: %s, data in %s", s.URL(), c.Data)
	a.printf("%s; now start the services: waybill-registry, waybill-retry, waybill-dlq, waybill-router and waybill-gateway, each with --nats %s", sync, s.URL())
	if err := s.Watch(a.ctx.Done()); err != nil {
		return errors.Join(err, stopNATS(s))
	}
	a.hintf("shutting down; send a second signal to exit immediately")
	return stopNATS(s)
}

func stopNATS(s *natsserver.Server) error {
	ctx, cancel := context.WithTimeout(context.Background(), natsStopTimeout)
	defer cancel()
	return s.Stop(ctx)
}
