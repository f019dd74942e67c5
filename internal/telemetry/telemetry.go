// Package telemetry configures OpenTelemetry's exporter, sampler, batching and resource from the
// OTEL_ environment variables. Without them, no SDK is installed and tracing has no cost.
package telemetry

import (
	"cmp"
	"context"
	"log/slog"
	"os"
	"strconv"
	"strings"
	"time"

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
	return enumValue(getenv, "OTEL_SDK_DISABLED") != "true" && len(exporterNames(getenv)) > 0
}

// flushTimeout limits how long an exiting program waits to export its remaining spans.
const flushTimeout = 5 * time.Second

// Start installs the tracer provider that the environment configures. Call the returned function
// before exiting; it exports the buffered spans within 5 s. Start returns INVALID_ARGS for a
// malformed number, endpoint or header, and logs a warning for a value that it does not support.
//
// The service and instance names become resource attributes, which OTEL_SERVICE_NAME and
// OTEL_RESOURCE_ATTRIBUTES override. An empty instance is omitted.
func Start(ctx context.Context, service, instance, version string, log *slog.Logger) (flush func(), err error) {
	if !Enabled(os.Getenv) {
		return noop, nil
	}
	otel.SetErrorHandler(otel.ErrorHandlerFunc(func(error) {})) // the SDK would repeat the warnings below
	options, samplerErr := samplerOptions(os.Getenv, log)
	batching, batchErr := batchOptions(os.Getenv, log)
	if err := cmp.Or(samplerErr, batchErr, checkOTLP(os.Getenv)); err != nil {
		return nil, err
	}
	exporters, err := newExporters(ctx, os.Getenv, log)
	if len(exporters) == 0 {
		return noop, err
	}
	for _, exporter := range exporters {
		options = append(options, sdk.WithBatcher(exporter, batching...))
	}
	provider := sdk.NewTracerProvider(append(options, sdk.WithResource(newResource(ctx, service, instance, version, log)))...)
	otel.SetErrorHandler(otel.ErrorHandlerFunc(func(err error) { log.Warn("failed to export traces", "error", redact.Text(err.Error())) }))
	otel.SetTextMapPropagator(propagation.NewCompositeTextMapPropagator(propagation.TraceContext{}, propagation.Baggage{}))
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

// batchOptions returns the queue and batch sizes. They are larger than the SDK's defaults, unless the environment sets either.
func batchOptions(getenv func(string) string, log *slog.Logger) ([]sdk.BatchSpanProcessorOption, error) {
	queue, queueErr := spanCount(getenv, "OTEL_BSP_MAX_QUEUE_SIZE", log)
	batch, batchErr := spanCount(getenv, "OTEL_BSP_MAX_EXPORT_BATCH_SIZE", log)
	if queue == 0 && batch == 0 {
		queue, batch = queuedSpans, batchSpans
	}
	queue, batch = cmp.Or(queue, sdk.DefaultMaxQueueSize), cmp.Or(batch, sdk.DefaultMaxExportBatchSize)
	return []sdk.BatchSpanProcessorOption{sdk.WithMaxQueueSize(queue), sdk.WithMaxExportBatchSize(min(batch, queue))}, cmp.Or(queueErr, batchErr)
}

// spanCount returns the value of a variable up to maxSpans, or 0 if it is not set.
func spanCount(getenv func(string) string, name string, log *slog.Logger) (int, error) {
	text := strings.TrimSpace(getenv(name))
	if text == "" {
		return 0, nil
	}
	n, err := strconv.Atoi(text)
	if err != nil || n < 1 {
		return 0, protocol.Errorf(protocol.CodeInvalidArgs, "invalid %s %q: must be a number of spans from 1 to %d", name, text, maxSpans)
	}
	if n > maxSpans {
		log.Warn("an OTEL_ variable exceeds its maximum; using the maximum", "variable", name, "maximum", maxSpans)
	}
	return min(n, maxSpans), nil
}

// newResource returns the resource attributes that are attached to all of the program's spans.
func newResource(ctx context.Context, service, instance, version string, log *slog.Logger) *resource.Resource {
	attributes := []resource.Option{
		resource.WithTelemetrySDK(),
		resource.WithAttributes(semconv.ServiceName(service), semconv.ServiceVersion(version)),
	}
	if instance != "" {
		attributes = append(attributes, resource.WithAttributes(semconv.ServiceInstanceID(instance)))
	}
	res, err := resource.New(ctx, append(attributes, resource.WithFromEnv())...)
	if err != nil { // res has the other attributes
		log.Warn("ignoring invalid entries of OTEL_RESOURCE_ATTRIBUTES", "error", err)
	}
	return res
}

// samplerOptions overrides the SDK's choice of a sampler wherever that would fall back to sampling everything.
func samplerOptions(getenv func(string) string, log *slog.Logger) ([]sdk.TracerProviderOption, error) {
	switch name := enumValue(getenv, "OTEL_TRACES_SAMPLER"); name {
	case "", "always_on", "always_off", "parentbased_always_on", "parentbased_always_off":
	case "traceidratio", "parentbased_traceidratio":
		arg := strings.TrimSpace(getenv("OTEL_TRACES_SAMPLER_ARG"))
		if ratio, err := strconv.ParseFloat(arg, 64); arg != "" && (err != nil || !(ratio >= 0 && ratio <= 1)) {
			return nil, protocol.Errorf(protocol.CodeInvalidArgs, "invalid OTEL_TRACES_SAMPLER_ARG %q: must be a sampling ratio from 0 to 1", arg)
		}
	default:
		log.Warn("unsupported OTEL_TRACES_SAMPLER; continuing sampled traces but starting none; use parentbased_traceidratio to start traces", "sampler", name)
		return []sdk.TracerProviderOption{sdk.WithSampler(sdk.ParentBased(sdk.NeverSample()))}, nil
	}
	return nil, nil
}
