package gateway

import (
	"context"
	"encoding/json"
	"net/http"
	"reflect"
	"strings"
	"time"

	"github.com/danielgtaylor/huma/v2"
	"github.com/danielgtaylor/huma/v2/adapters/humago"
	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/gateway/diagnose"
)

const (
	// maxConcurrentDiagnostics limits parallel diagnostic runs. Further requests wait.
	maxConcurrentDiagnostics = 4
	// diagnosticWriteTimeout leaves time for a run with a slow cleanup.
	diagnosticWriteTimeout = 2 * writeTimeout
)

type diagnosticInput struct {
	Format string `query:"format" enum:"text,json" doc:"Response format. json is equivalent to Accept: application/json."`
	Accept string `header:"Accept"`
}

type diagnosticOutput struct {
	Status      int
	ContentType string `header:"Content-Type"`
	Body        []byte
}

func (s *Service) registerDiagnostic(api huma.API) {
	report := &huma.Response{
		Description: "One line for each named queue and each subscribed route and topic.",
		Content: map[string]*huma.MediaType{
			"text/plain":       {Schema: &huma.Schema{Type: huma.TypeString}},
			"application/json": {Schema: api.OpenAPI().Components.Schemas.Schema(reflect.TypeFor[diagnose.Report](), true, "")},
		},
	}
	failed := *report
	failed.Description = "The same report if a probe failed, or problem details if the subscriptions could not be listed."
	failed.Content = map[string]*huma.MediaType{
		"text/plain": report.Content["text/plain"], "application/json": report.Content["application/json"],
		problemJSON: {Schema: api.OpenAPI().Components.Schemas.Schema(reflect.TypeFor[Problem](), true, "")},
	}
	addOperation(api, huma.Operation{
		OperationID: "mq-diagnostic", Method: http.MethodPost, Path: "/system/mq-diagnostic", Tags: []string{tagMesh},
		Summary:     "Test message delivery on every subscribed route and topic",
		Description: "Probes use temporary executions and topics on the same shards. No user handler is called, and the probes are removed afterwards.",
		Responses:   map[string]*huma.Response{"200": report, "503": &failed},
		Middlewares: huma.Middlewares{extendWriteDeadline},
	}, s.diagnose)
}

// extendWriteDeadline is middleware that raises the write timeout to diagnosticWriteTimeout.
func extendWriteDeadline(ctx huma.Context, next func(huma.Context)) {
	_, w := humago.Unwrap(ctx)
	// A writer that does not support deadlines has none to extend.
	_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(diagnosticWriteTimeout))
	next(ctx)
}

func (s *Service) diagnose(ctx context.Context, in *diagnosticInput) (*diagnosticOutput, error) {
	select {
	case s.diagnosticSlots <- struct{}{}:
		defer func() { <-s.diagnosticSlots }()
	case <-ctx.Done():
		return nil, protocol.Errorf(protocol.CodeTimeout, "%d diagnostics are already running: try again when they finish", maxConcurrentDiagnostics)
	}
	report, err := s.runDiagnostic(ctx)
	if err != nil {
		return nil, err
	}
	out := &diagnosticOutput{Status: http.StatusOK, ContentType: "text/plain; charset=utf-8", Body: []byte(report.Text())}
	if !report.OK {
		out.Status = http.StatusServiceUnavailable
	}
	if in.Format == "json" || strings.Contains(in.Accept, "json") {
		out.ContentType = "application/json"
		out.Body, err = json.Marshal(report)
	}
	return out, err
}

const (
	// The cached diagnostic targets are refreshed when workers change, and at least every
	// maxRefreshInterval. The pause between refreshes is at least minRefreshInterval and
	// refreshCostFactor times the duration of the last refresh.
	maxRefreshInterval = time.Minute
	minRefreshInterval = 5 * time.Second
	refreshCostFactor  = 20
	refreshTimeout     = 10 * time.Second
)

func (s *Service) workersChanged(*nats.Msg) {
	select {
	case s.targetsChanged <- struct{}{}:
	default:
	}
}

// refreshTargets caches the diagnostic targets for use during an outage, and reports whether it
// succeeded.
func (s *Service) refreshTargets(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, refreshTimeout)
	defer cancel()
	known, err := diagnose.ListTargets(ctx, s.nc)
	if err != nil {
		return false
	}
	s.lastReport.Store(known)
	return true
}

// refreshTargetsLoop refreshes the diagnostic targets after changes and failed refreshes, until ctx
// ends.
func (s *Service) refreshTargetsLoop(ctx context.Context, known bool, took time.Duration) {
	for {
		mesh.Sleep(ctx, max(minRefreshInterval, refreshCostFactor*took))
		if known {
			s.awaitChange(ctx)
		}
		if ctx.Err() != nil {
			return
		}
		started := time.Now()
		known = s.refreshTargets(ctx)
		took = time.Since(started)
	}
}

// awaitChange waits until the workers or the configuration change, or at most maxRefreshInterval.
func (s *Service) awaitChange(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, maxRefreshInterval)
	defer cancel()
	select {
	case <-s.targetsChanged:
	case <-ctx.Done():
	}
}

// runDiagnostic runs a diagnostic. If the subscriptions cannot be listed, it reports the last known
// targets as failed.
func (s *Service) runDiagnostic(ctx context.Context) (*diagnose.Report, error) {
	report, err := diagnose.Run(ctx, diagnose.Options{NC: s.nc, Connect: s.connectClient, Logger: s.log})
	if err == nil {
		s.lastReport.Store(report)
		return report, nil
	}
	if earlier := s.lastReport.Load(); earlier != nil {
		return diagnose.Unreachable(earlier, err), nil
	}
	return nil, err
}
