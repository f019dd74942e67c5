package cli

import (
	"log/slog"
	"os"

	"github.com/waybill-mq/waybill/internal/telemetry"
	"github.com/waybill-mq/waybill/pkg/tracing"
)

// traced calls run as part of the trace in the TRACEPARENT environment variable. Spans are exported
// as the OTEL_* environment variables specify.
func (a *app) traced(run func() error) error {
	flush, err := telemetry.Start(a.ctx, "waybill", "", a.version, a.log(slog.LevelWarn))
	if err != nil {
		return err
	}
	defer flush()
	a.ctx = tracing.FromEnvironment(a.ctx, os.Getenv)
	return run()
}
