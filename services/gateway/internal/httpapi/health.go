package httpapi

import (
	"context"
	"net/http"

	"github.com/danielgtaylor/huma/v2"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
)

// statsResponse holds the statistics of every service instance.
type statsResponse struct {
	Services []wire.Stats `json:"services" nullable:"false"`
	// Missing lists the parts of the mesh that did not respond in time.
	Missing mesh.Missing `json:"missing,omitempty"`
}

type empty struct{}

func (s *meshAPI) registerHealth(api huma.API) {
	addOperation(api, viewer, huma.Operation{
		OperationID: "stats", Method: http.MethodGet, Path: "/stats", Tags: []string{tagMesh},
		Summary: "Get the counters and gauges of every service instance",
	}, s.listStats)
	addOperation(api, viewer, huma.Operation{
		OperationID: "ready", Method: http.MethodGet, Path: "/ready", Tags: []string{tagMesh},
		Summary: "Get the readiness of the mesh; unlike /readyz, the status is always 200",
	}, func(ctx context.Context, _ *empty) (*response[Readiness], error) {
		return respond(s.readiness(ctx), nil)
	})
}

func (s *meshAPI) listStats(ctx context.Context, _ *empty) (*response[statsResponse], error) {
	all, missing, err := admin.Stats(ctx, s.nc)
	return respond(statsResponse{all, missing}, err)
}
