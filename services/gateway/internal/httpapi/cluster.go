package httpapi

import (
	"context"
	"net/http"

	"github.com/danielgtaylor/huma/v2"

	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

func (s *meshAPI) registerCluster(api huma.API) {
	addOperation(api, protocol.OpClusterStatus.Role, huma.Operation{
		OperationID: "show-cluster", Method: http.MethodGet, Path: "/cluster", Tags: []string{tagMesh},
		Summary: "Show the cluster's health, nodes, stores and shard owners",
	}, func(ctx context.Context, _ *empty) (*response[protocol.ClusterStatus], error) {
		return respond(mesh.Call(ctx, s.nc, protocol.OpClusterStatus, protocol.Empty{}))
	})
	addOperation(api, protocol.OpUpgradeStatus.Role, huma.Operation{
		OperationID: "show-upgrade", Method: http.MethodGet, Path: "/upgrade", Tags: []string{tagMesh},
		Summary: "Show the mesh's format level and the version of every instance",
	}, func(ctx context.Context, _ *empty) (*response[protocol.UpgradeStatus], error) {
		return respond(mesh.Call(ctx, s.nc, protocol.OpUpgradeStatus, protocol.Empty{}))
	})
}
