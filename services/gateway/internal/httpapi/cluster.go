package httpapi

import (
	"net/http"

	"github.com/danielgtaylor/huma/v2"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

func (s *meshAPI) registerCluster(api huma.API) {
	addCall(api, s.nc, wire.OpClusterStatus, huma.Operation{
		OperationID: "show-cluster", Method: http.MethodGet, Path: "/cluster", Tags: []string{tagMesh},
		Summary: "Show the cluster's health, nodes, stores and shard owners",
	}, func(*empty) protocol.Empty { return protocol.Empty{} })
	addCall(api, s.nc, wire.OpUpgradeStatus, huma.Operation{
		OperationID: "show-upgrade", Method: http.MethodGet, Path: "/upgrade", Tags: []string{tagMesh},
		Summary: "Show the mesh's format level and the version of every instance",
	}, func(*empty) protocol.Empty { return protocol.Empty{} })
}
