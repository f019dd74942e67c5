package httpapi

import (
	"context"
	"net/http"

	"github.com/danielgtaylor/huma/v2"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

type observersInput struct {
	Page

	Topic   string `query:"topic" doc:"Filter by topic."`
	Orphans bool   `query:"orphans" doc:"List only observers and groups without subscribers."`
}

// observerInput identifies an observer (a durable topic subscriber) or a consumer group by its
// queue.
type observerInput struct {
	Queue string `path:"queue" maxLength:"600" doc:"TOPIC::observer:ID or TOPIC::@GROUP."`
}

func (s *workerAPI) registerObservers(api huma.API) {
	tags := []string{"observers"}
	addCall(api, s.nc, wire.OpObservers, huma.Operation{
		OperationID: "list-observers", Method: http.MethodGet, Path: "/observers", Tags: tags,
		Summary:     "List observers and consumer groups with their message counts, members and state",
		Description: "Results are ordered by queue. A page may be shorter than `limit`. If the response has `next`, pass it as `after` to get the following page.",
	}, func(in *observersInput) wire.ObserversRequest {
		return wire.ObserversRequest{Topic: in.Topic, Orphans: in.Orphans, After: in.After, Limit: in.Limit}
	})
	addOperation(api, viewer, huma.Operation{
		OperationID: "show-observer", Method: http.MethodGet, Path: "/observers/{queue}", Tags: tags,
		Summary: "Show an observer or consumer group",
	}, s.showObserver)
	addCall(api, s.nc, wire.OpObserverRemove, huma.Operation{
		OperationID: "remove-observer", Method: http.MethodDelete, Path: "/observers/{queue}", Tags: tags,
		Summary:     "Remove an observer or consumer group that has no subscribers",
		Description: "All messages in its queue are discarded, including dead letters. Returns CONFLICT if a worker is still subscribed.",
	}, func(in *observerInput) wire.ObserverRemoveRequest {
		return wire.ObserverRemoveRequest{Queue: in.Queue}
	})
	addCall(api, s.nc, wire.OpObserverExpire, huma.Operation{
		OperationID: "expire-observer", Method: http.MethodPost, Path: "/observers/{queue}/expire", Tags: tags,
		Summary: "Stop storing messages for an offline observer or group member",
		Description: "A subscriber without workers keeps its messages, but receives no new ones until a worker returns. " +
			"A consumer group with workers forgets the filters of its offline members, and drops the messages that only those match.",
	}, func(in *observerInput) wire.ObserverExpireRequest {
		return wire.ObserverExpireRequest{Queue: in.Queue}
	})
}

func (s *workerAPI) showObserver(ctx context.Context, in *observerInput) (*response[wire.ObserverInfo], error) {
	page, err := mesh.Call(ctx, s.nc, wire.OpObservers, wire.ObserversRequest{Queue: in.Queue})
	if err != nil {
		return nil, err
	}
	if len(page.Observers) == 0 {
		return nil, protocol.Errorf(protocol.CodeNotFound, "no observer or group has the queue %s", in.Queue)
	}
	return respond(page.Observers[0], nil)
}
