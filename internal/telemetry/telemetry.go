// Package telemetry configures OpenTelemetry's exporter, sampler, batching and resource from the
// OTEL_ environment variables. Without them, no SDK is installed and tracing has no cost.
package telemetry

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"os"
	"strconv"
	"strings"
	"time"

	"go.opentelemetry.io/contrib/exporters/autoexport"
	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/sdk/resource"
	sdk "go.opentelemetry.io/otel/sdk/trace"
	semconv "go.opentelemetry.io/otel/semconv/v1.43.0"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/redact"
)

// Enabled reports whether the environment enables tracing: an exporter or a collector endpoint is
// set and the SDK is not disabled.
func Enabled(getenv func(string) string) bool {
	if strings.EqualFold(getenv("OTEL_SDK_DISABLED"), "true") {
		return false
	}
	if exporter := getenv("OTEL_TRACES_EXPORTER"); exporter != "" {
		return exporter != "none"
	}
	return cmp.Or(getenv("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT"), getenv("OTEL_EXPORTER_OTLP_ENDPOINT")) != ""
}

// flushTimeout limits how long an exiting program waits to export its remaining spans.
const flushTimeout = 5 * time.Second

// Start installs the tracer provider that the environment configures. Call the returned function
// before exiting; it exports the buffered spans within 5 s. Start returns INVALID_ARGS if a
// variable has an invalid value.
//
// The service and instance names become resource attributes, which OTEL_SERVICE_NAME and
// OTEL_RESOURCE_ATTRIBUTES override. An empty instance is omitted.
func Start(ctx context.Context, service, instance, version string, log *slog.Logger) (flush func(), err error) {
	if !Enabled(os.Getenv) {
		return noop, nil
	}
	if err := cmp.Or(checkSampler(os.Getenv), checkBatches(os.Getenv), checkOTLP(os.Getenv)); err != nil {
		return nil, err
	}
	exporter, err := autoexport.NewSpanExporter(ctx)
	if err != nil {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "invalid trace exporter settings in OTEL_ variables: %v", err)
	}
	res, err := newResource(ctx, service, instance, version)
	if err != nil {
		return nil, errors.Join(err, exporter.Shutdown(ctx))
	}
	otel.SetErrorHandler(otel.ErrorHandlerFunc(func(err error) { log.Warn("failed to export traces", "error", redact.Text(err.Error())) }))
	otel.SetTextMapPropagator(propagation.NewCompositeTextMapPropagator(propagation.TraceContext{}, propagation.Baggage{}))
	provider := sdk.NewTracerProvider(sdk.WithBatcher(exporter, batchOptions(os.Getenv)...), sdk.WithResource(res))
	otel.SetTracerProvider(provider)
	return func() {
		ctx, cancel := context.WithTimeout(context.Background(), flushTimeout)
		defer cancel()
		if err := provider.Shutdown(ctx); err != nil {
			log.Warn("failed to flush traces at shutdown", "error", redact.Text(err.Error()))
		}
	}, nil
}

func noop() {}

// The default sizes let a busy program buffer one second of spans and export them in few requests.
const (
	queuedSpans = 16384
	batchSpans  = 2048
	maxSpans    = 1_000_000 // upper bound of both sizes, because the SDK preallocates its buffers
)

// checkBatches rejects queue and batch sizes that would make the SDK panic.
func checkBatches(getenv func(string) string) error {
	for _, name := range []string{"OTEL_BSP_MAX_QUEUE_SIZE", "OTEL_BSP_MAX_EXPORT_BATCH_SIZE"} {
		n, err := strconv.Atoi(cmp.Or(getenv(name), "1"))
		if err != nil || n < 1 || n > maxSpans {
			return protocol.Errorf(protocol.CodeInvalidArgs, "invalid %s %q: must be a number of spans from 1 to %d", name, getenv(name), maxSpans)
		}
	}
	return nil
}

// batchOptions returns larger queue and batch sizes than the SDK's defaults, unless the environment
// sets either.
func batchOptions(getenv func(string) string) []sdk.BatchSpanProcessorOption {
	if getenv("OTEL_BSP_MAX_QUEUE_SIZE") != "" || getenv("OTEL_BSP_MAX_EXPORT_BATCH_SIZE") != "" {
		return nil
	}
	return []sdk.BatchSpanProcessorOption{sdk.WithMaxQueueSize(queuedSpans), sdk.WithMaxExportBatchSize(batchSpans)}
}

// newResource returns the resource attributes that are attached to all of the program's spans.
func newResource(ctx context.Context, service, instance, version string) (*resource.Resource, error) {
	attributes := []resource.Option{
		resource.WithTelemetrySDK(),
		resource.WithAttributes(semconv.ServiceName(service), semconv.ServiceVersion(version)),
	}
	if instance != "" {
		attributes = append(attributes, resource.WithAttributes(semconv.ServiceInstanceID(instance)))
	}
	res, err := resource.New(ctx, append(attributes, resource.WithFromEnv())...)
	if err != nil {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "OTEL_RESOURCE_ATTRIBUTES: %v", err)
	}
	return res, nil
}

// checkSampler rejects invalid sampler settings, for which the SDK would fall back to sampling
// everything.
func checkSampler(getenv func(string) string) error {
	name, arg := strings.ToLower(strings.TrimSpace(getenv("OTEL_TRACES_SAMPLER"))), getenv("OTEL_TRACES_SAMPLER_ARG")
	switch name {
	case "", "always_on", "always_off", "parentbased_always_on", "parentbased_always_off":
		return nil
	case "traceidratio", "parentbased_traceidratio":
		ratio, err := strconv.ParseFloat(arg, 64)
		if arg != "" && (err != nil || !(ratio >= 0 && ratio <= 1)) {
			return protocol.Errorf(protocol.CodeInvalidArgs, "invalid OTEL_TRACES_SAMPLER_ARG %q: must be a sampling ratio from 0 to 1", arg)
		}
		return nil
	default:
		return protocol.Errorf(protocol.CodeInvalidArgs, "invalid OTEL_TRACES_SAMPLER %q: must be one of always_on, always_off, traceidratio, parentbased_always_on, parentbased_always_off, parentbased_traceidratio", name)
	}
}
