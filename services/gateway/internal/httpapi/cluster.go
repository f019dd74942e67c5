package httpapi

import (
	"context"
	"net/http"

	"github.com/danielgtaylor/huma/v2"

	"github.com/waybill-mq/waybill/internal/nats/cluster"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

func (s *meshAPI) registerCluster(api huma.API) {
	addOperation(api, wire.OpClusterStatus.Role, huma.Operation{
		OperationID: "show-cluster", Method: http.MethodGet, Path: "/cluster", Tags: []string{tagMesh},
		Summary: "Show the cluster's health, nodes, stores and shard owners",
	}, func(ctx context.Context, _ *empty) (*response[wire.ClusterStatus], error) {
		return respond(cluster.RequestStatus(ctx, s.nc, true))
	})
	addCall(api, s.nc, wire.OpUpgradeStatus, huma.Operation{
		OperationID: "show-upgrade", Method: http.MethodGet, Path: "/upgrade", Tags: []string{tagMesh},
		Summary: "Show the mesh's format level and the version of every instance",
	}, func(*empty) protocol.Empty { return protocol.Empty{} })
}
