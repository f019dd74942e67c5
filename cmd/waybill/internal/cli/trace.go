package cli

import (
	"log/slog"
	"os"
	"strings"

	"github.com/waybill-mq/waybill/internal/telemetry"
	"github.com/waybill-mq/waybill/pkg/x/tracing"
)

// traced calls run as part of the trace in the TRACEPARENT environment variable. Spans are exported
// as the OTEL_* environment variables specify.
func (a *app) traced(command string, run func() error) error {
	flush, err := telemetry.Start(a.ctx, serviceName(command), "", a.version, a.log(slog.LevelWarn))
	if err != nil {
		return err
	}
	defer flush()
	a.ctx = tracing.FromEnvironment(a.ctx, os.Getenv)
	return run()
}

// serviceName returns the default service.name of a command's spans. Workers and other clients have
// their own names, so that a trace does not attribute their time to the mesh.
func serviceName(command string) string {
	switch name, _, _ := strings.Cut(command, " "); name {
	case "up", "nats", "demo":
		return "waybill"
	case "work", "observe":
		return "waybill-worker"
	case "relay":
		return "waybill-relay"
	default:
		return "waybill-cli"
	}
}
