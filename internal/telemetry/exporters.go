package telemetry

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"strings"

	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracegrpc"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracehttp"
	"go.opentelemetry.io/otel/exporters/stdout/stdouttrace"
	sdk "go.opentelemetry.io/otel/sdk/trace"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/redact"
)

// enumValue returns a variable in lower case, because OpenTelemetry's enumerations are case-insensitive.
func enumValue(getenv func(string) string, name string) string {
	return strings.ToLower(strings.TrimSpace(getenv(name)))
}

// exporterNames returns the exporters that the environment selects. The default is otlp if it names a collector.
func exporterNames(getenv func(string) string) []string {
	list := enumValue(getenv, "OTEL_TRACES_EXPORTER")
	if list == "" && cmp.Or(getenv("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT"), getenv("OTEL_EXPORTER_OTLP_ENDPOINT")) != "" {
		list = "otlp"
	}
	names := strings.Fields(strings.ReplaceAll(list, ",", " "))
	slices.Sort(names)
	return slices.DeleteFunc(slices.Compact(names), func(name string) bool { return name == "none" })
}

// newExporters returns the selected exporters, and logs those that are not supported.
func newExporters(ctx context.Context, getenv func(string) string, log *slog.Logger) ([]sdk.SpanExporter, error) {
	var all []sdk.SpanExporter
	for _, name := range exporterNames(getenv) {
		var (
			exporter sdk.SpanExporter
			err      error
		)
		switch name {
		case "otlp":
			exporter, err = newOTLPExporter(ctx, getenv, log)
		case "console", "logging": // logging is its former name
			exporter, err = stdouttrace.New()
		default:
			log.Warn("ignoring an unsupported exporter in OTEL_TRACES_EXPORTER; use otlp or console", "exporter", name)
			continue
		}
		if err != nil {
			return nil, protocol.Errorf(protocol.CodeInvalidArgs, "invalid trace exporter settings in OTEL_ variables: %s", redact.Text(err.Error()))
		}
		all = append(all, exporter)
	}
	return all, nil
}

func newOTLPExporter(ctx context.Context, getenv func(string) string, log *slog.Logger) (sdk.SpanExporter, error) {
	encoding := otlptracehttp.EncodingProtobuf
	switch name := cmp.Or(enumValue(getenv, "OTEL_EXPORTER_OTLP_TRACES_PROTOCOL"), enumValue(getenv, "OTEL_EXPORTER_OTLP_PROTOCOL")); name {
	case "grpc":
		return otlptracegrpc.New(ctx)
	case "http/json":
		encoding = otlptracehttp.EncodingJSON
	case "", "http/protobuf":
	default:
		log.Warn("unsupported OTLP protocol in the OTEL_ variables; using http/protobuf", "protocol", name)
	}
	return otlptracehttp.New(ctx, otlptracehttp.WithEncoding(encoding))
}
