package telemetry_test

import (
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/trace/noop"

	"github.com/waybill-mq/waybill/internal/telemetry"
)

func TestStart_SupportsOrWarnsAboutSpecifiedValues(t *testing.T) {
	const protobuf = "application/x-protobuf"
	for _, c := range []struct{ name, value, wantType, wantWarning string }{
		{"OTEL_EXPORTER_OTLP_PROTOCOL", "http/json", "application/json", ""},
		{"OTEL_EXPORTER_OTLP_TRACES_PROTOCOL", "HTTP/JSON", "application/json", ""},
		{"OTEL_EXPORTER_OTLP_PROTOCOL", "http", protobuf, "using http/protobuf"},
		{"OTEL_EXPORTER_OTLP_HEADERS", "a=b,", protobuf, ""},
		{"OTEL_TRACES_EXPORTER", "otlp,console", protobuf, ""},
		{"OTEL_TRACES_EXPORTER", "zipkin, OTLP", protobuf, "exporter=zipkin"},
		{"OTEL_TRACES_EXPORTER", "zipkin", "", "exporter=zipkin"},
		{"OTEL_TRACES_EXPORTER", "None", "", ""},
		{"OTEL_TRACES_SAMPLER", "xray", "", "sampler=xray"},
		{"OTEL_TRACES_SAMPLER", "parentbased_jaeger_remote", "", "sampler=parentbased_jaeger_remote"},
		{"OTEL_PROPAGATORS", "xray,b3", protobuf, ""},
		{"OTEL_BSP_MAX_QUEUE_SIZE", "100", protobuf, ""},
		{"OTEL_BSP_MAX_EXPORT_BATCH_SIZE", "2147483647", protobuf, "variable=OTEL_BSP_MAX_EXPORT_BATCH_SIZE"},
		{"OTEL_RESOURCE_ATTRIBUTES", "team=a,", protobuf, "OTEL_RESOURCE_ATTRIBUTES"},
	} {
		t.Run(c.name+"="+c.value, func(t *testing.T) {
			var gotType string
			collector := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { gotType = r.Header.Get("Content-Type") }))
			defer collector.Close()
			t.Setenv("OTEL_EXPORTER_OTLP_ENDPOINT", collector.URL)
			t.Setenv(c.name, c.value)
			otel.SetTracerProvider(noop.NewTracerProvider())
			var log strings.Builder
			flush, err := telemetry.Start(t.Context(), "test", "", "", slog.New(slog.NewTextHandler(&log, nil)))
			if err != nil {
				t.Fatalf("got %v, want no error", err)
			}
			_, span := otel.Tracer("test").Start(t.Context(), "work")
			span.End()
			flush()
			collector.Close() // waits for the handler
			if gotType != c.wantType {
				t.Errorf("the collector got the content type %q, want %q", gotType, c.wantType)
			}
			if got := log.String(); !strings.Contains(got, c.wantWarning) || c.wantWarning == "" && got != "" {
				t.Errorf("got the log %q, want %q", got, c.wantWarning)
			}
		})
	}
}
