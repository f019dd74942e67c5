package cli

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/services/gateway/diagnose"
)

type diagnoseCmd struct {
	MaxWait time.Duration `default:"25s" help:"Maximum time for sending the test messages and waiting for their delivery. Default 25s." placeholder:"TIME"`
}

// errDiagnosisFailed makes diagnose exit with ExitFailure.
var errDiagnosisFailed = errors.New("some test messages were not delivered")

func (c *diagnoseCmd) Run(a *app) error {
	nc, err := a.connect()
	if err != nil {
		return err
	}
	defer nc.Close()
	report, err := diagnose.Run(a.ctx, diagnose.Options{
		NC: nc, Timeout: c.MaxWait, Logger: a.log(slog.LevelWarn),
		Connect: func(context.Context) (*client.Client, error) { return a.client(client.Name("waybill-diagnosis")) },
	})
	if err != nil {
		return a.withServiceHint(err)
	}
	if err := a.show(report, func() { a.printf("%s", report.Text()) }); err != nil || report.OK {
		return err
	}
	return errDiagnosisFailed
}
