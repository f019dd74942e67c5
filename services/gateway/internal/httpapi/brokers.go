package httpapi

import (
	"context"
	"net/http"

	"github.com/danielgtaylor/huma/v2"

	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
)

type brokersInput struct {
	Count bool `query:"count" default:"true" doc:"Count the messages on each broker. This is slow if there are many queues."`
}

// brokerList is the response of list-brokers.
type brokerList struct {
	Brokers []wire.BrokerInfo `json:"brokers" nullable:"false"`
}

func (s *meshAPI) registerBrokers(api huma.API) {
	addOperation(api, viewer, huma.Operation{
		OperationID: "list-brokers", Method: http.MethodGet, Path: "/brokers", Tags: []string{tagMesh},
		Summary: "List brokers with their states, routes and message counts",
	}, s.listBrokers)
}

func (s *meshAPI) listBrokers(ctx context.Context, in *brokersInput) (*response[brokerList], error) {
	all, err := admin.Brokers(ctx, s.nc, in.Count)
	return respond(brokerList{all}, err)
}
