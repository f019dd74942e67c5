package telemetry_test

import (
	"log/slog"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/telemetry"
)

func TestStart_RejectsMalformedOTLPSettingsWithoutQuotingThem(t *testing.T) {
	for _, c := range []struct{ name, value string }{
		{"OTEL_EXPORTER_OTLP_ENDPOINT", "http://u:S3cret%@127.0.0.1:1"},
		{"OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "http://u:S3cret/x@127.0.0.1:1"},
		{"OTEL_EXPORTER_OTLP_HEADERS", "S3cret"},
		{"OTEL_EXPORTER_OTLP_HEADERS", "authorization: Basic S3cret=="},
		{"OTEL_EXPORTER_OTLP_TRACES_HEADERS", "a=b,authorization=S3cret%"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Setenv("OTEL_TRACES_EXPORTER", "otlp")
			t.Setenv(c.name, c.value)
			_, err := telemetry.Start(t.Context(), "test", "", "", slog.New(slog.DiscardHandler))
			if err == nil || !strings.Contains(err.Error(), c.name) || strings.Contains(err.Error(), "S3cret") {
				t.Errorf("got %v, want an error that names the variable and omits the secret", err)
			}
		})
	}
}

func TestStart_AcceptsValidOTLPSettings(t *testing.T) {
	t.Setenv("OTEL_EXPORTER_OTLP_ENDPOINT", "http://127.0.0.1:1")
	t.Setenv("OTEL_EXPORTER_OTLP_HEADERS", "authorization=Basic dTpw==, x-team=a%2Cb")
	flush, err := telemetry.Start(t.Context(), "test", "", "", slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatalf("got %v, want no error", err)
	}
	flush()
}
