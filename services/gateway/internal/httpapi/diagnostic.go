package httpapi

import (
	"context"
	"encoding/json"
	"net/http"
	"reflect"
	"strings"
	"time"

	"github.com/danielgtaylor/huma/v2"
	"github.com/danielgtaylor/huma/v2/adapters/humago"

	"github.com/waybill-mq/waybill/services/gateway/diagnose"
)

// diagnosticWriteTimeout is the HTTP write timeout for a diagnostic request. It leaves time for a
// slow cleanup after the probes.
const diagnosticWriteTimeout = 2 * writeTimeout

type diagnosticInput struct {
	Format string `query:"format" enum:"text,json" doc:"Response format. json is equivalent to Accept: application/json."`
	Accept string `header:"Accept"`
}

type diagnosticOutput struct {
	Status      int
	ContentType string `header:"Content-Type"`
	Body        []byte
}

func (s *meshAPI) registerDiagnostic(api huma.API) {
	report := &huma.Response{
		Description: "One line for each named queue, stage, and subscribed route and topic.",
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
	addOperation(api, operator, huma.Operation{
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

func (s *meshAPI) diagnose(ctx context.Context, in *diagnosticInput) (*diagnosticOutput, error) {
	report, err := s.monitor.Diagnose(ctx)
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
