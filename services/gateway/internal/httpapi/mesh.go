package httpapi

import (
	"context"
	"net/http"
	"time"

	"github.com/danielgtaylor/huma/v2"

	"github.com/waybill-mq/waybill/internal/nats/cluster"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

type brokersInput struct {
	Count bool `query:"count" default:"true" doc:"Count the messages on each broker. This is slow if there are many queues."`
}

// brokerList is the response of list-brokers.
type brokerList struct {
	Brokers []wire.BrokerInfo `json:"brokers" nullable:"false"`
}

// statsResponse holds the statistics of every service instance.
type statsResponse struct {
	Services []wire.Stats `json:"services" nullable:"false"`
	// Missing lists the parts of the mesh that did not respond in time.
	Missing mesh.Missing `json:"missing,omitempty"`
}

type empty struct{}

type acceptLossInput struct {
	Queue string `query:"queue" doc:"A queue name from the reconciliation. The default is all queues."`
}

type auditLogInput struct {
	User   string    `query:"user" maxLength:"64" doc:"Filter by the user that made the change."`
	Action string    `query:"action" maxLength:"64" doc:"Filter by action, such as dlq.redrive, or by a group of actions, such as dlq."`
	Since  time.Time `query:"since" doc:"Exclude entries older than this RFC 3339 time."`
	Before uint64    `query:"before" doc:"The next field of the previous page."`
	Limit  int       `query:"limit" minimum:"1" maximum:"500" default:"50" doc:"Maximum number of results."`
}

func (s *meshAPI) register(api huma.API) {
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
	addOperation(api, viewer, huma.Operation{
		OperationID: "list-brokers", Method: http.MethodGet, Path: "/brokers", Tags: []string{tagMesh},
		Summary: "List brokers with their states, routes and message counts",
	}, s.listBrokers)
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
	s.registerDiagnostic(api)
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
	addCall(api, s.nc, wire.OpAuditLog, huma.Operation{
		OperationID: "list-audit-log", Method: http.MethodGet, Path: "/audit", Tags: []string{tagMesh},
		Summary: "List administrative changes, newest first",
	}, func(in *auditLogInput) wire.AuditLogRequest {
		return wire.AuditLogRequest(*in)
	})
}

func (s *meshAPI) listBrokers(ctx context.Context, in *brokersInput) (*response[brokerList], error) {
	all, err := admin.Brokers(ctx, s.nc, in.Count)
	return respond(brokerList{all}, err)
}

func (s *meshAPI) listStats(ctx context.Context, _ *empty) (*response[statsResponse], error) {
	all, missing, err := s.instances.Stats(ctx, s.nc)
	return respond(statsResponse{all, missing}, err)
}
