package cli

import (
	"cmp"
	"context"
	"errors"
	"io"
	"log/slog"
	"time"

	"github.com/waybill-mq/waybill/cmd/waybill/internal/relay"
	"github.com/waybill-mq/waybill/internal/security/secretref"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/redact"
)

type relayCmd struct {
	Database        string        `env:"WAYBILL_RELAY_DATABASE" help:"URL of the PostgreSQL database that has the table waybill_outbox. Its password can be a reference, {file:NAME} or {env:WAYBILL_RELAY_SECRET_NAME}. Variables such as PGPASSWORD apply too." placeholder:"URL"`
	DatabaseSecrets string        `env:"WAYBILL_RELAY_DATABASE_SECRETS" help:"Directory of the files that {file:NAME} refers to." placeholder:"DIR"`
	Health          string        `help:"Serve /healthz and /readyz at this address; port 0 picks a free port." placeholder:"HOST:PORT"`
	PollInterval    time.Duration `default:"1s" help:"Interval between searches for rows that the table's trigger has not announced. Default 1s."`
	PrintSchema     bool          `help:"Print the SQL script that creates the table, and exit."`
}

func (c *relayCmd) Run(a *app) error {
	switch {
	case c.PrintSchema:
		_, err := io.WriteString(a.stdout, relay.Schema)
		return err
	case c.Database == "":
		return protocol.Errorf(protocol.CodeInvalidArgs, "no database is selected: set --database or WAYBILL_RELAY_DATABASE")
	case c.PollInterval < time.Millisecond:
		return protocol.Errorf(protocol.CodeInvalidArgs, "invalid --poll-interval %v: must be at least 1ms", c.PollInterval)
	}
	table, err := relay.OpenTable(a.ctx, c.Database, secretref.ForRelay(c.DatabaseSecrets))
	if err != nil {
		return err
	}
	defer table.Close()
	log := a.log(slog.LevelInfo)
	health := &relay.Health{Table: table}
	if c.Health != "" {
		stopServing, err := health.Serve(a.ctx, c.Health, log)
		if err != nil {
			return err
		}
		defer stopServing()
	}
	cl, err := relay.Connect(a.ctx, table, a.client, log)
	if errors.Is(err, context.Canceled) {
		return nil
	}
	if err != nil {
		return err
	}
	health.MarkStarted(cl)
	log.Info("relay started", "database", redact.URL(c.Database), "mesh", redact.URL(a.flags.NATS))
	ctx, stop := context.WithCancel(a.ctx)
	defer stop()
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		relay.New(table, cl, c.PollInterval, log).Run(ctx)
	}()
	select {
	case <-stopped:
	case <-cl.Done(): // the credentials were revoked or have expired
		stop()
		<-stopped
	}
	return cmp.Or(cl.Err(), cl.Close(context.WithoutCancel(ctx)))
}
