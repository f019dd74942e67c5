package httpapi

import (
	"context"
	"net/http"

	"github.com/danielgtaylor/huma/v2"

	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
)

func (s *meshAPI) registerReconcile(api huma.API) {
	addOperation(api, viewer, huma.Operation{
		OperationID: "reconcile", Method: http.MethodGet, Path: "/system/reconcile", Tags: []string{tagMesh},
		Summary:     "Compare the mesh's counters with its stored messages",
		Description: "Every shard scans all its messages twice. The status is 200 even if there are mismatches: check `balanced`, and `gaps` for their locations. `missing` counts messages lost from remote brokers, and `inconclusive` the queues that could not be verified. Confirming a new shortfall takes about 15 s.",
	}, func(ctx context.Context, _ *empty) (*response[admin.Reconciliation], error) {
		return respond(s.reconciler.Reconcile(ctx))
	})
	addOperation(api, operator, huma.Operation{
		OperationID: "accept-loss", Method: http.MethodPost, Path: "/system/reconcile/accept-loss", Tags: []string{tagMesh},
		Summary:     "Accept the missing and unverified messages of remote queues",
		Description: "Missing messages are counted as `written_off` and no longer block the retirement of their broker.",
	}, func(ctx context.Context, in *acceptLossInput) (*response[wire.AcceptLossReply], error) {
		return respond(admin.AcceptLoss(ctx, s.nc, wire.AcceptLossRequest{Queue: in.Queue, Actor: actorHTTP}))
	})
}

type acceptLossInput struct {
	Queue string `query:"queue" doc:"A queue name from the reconciliation. The default is all queues."`
}
