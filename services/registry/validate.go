package registry

import (
	"context"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/internal/shardmap"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// hasBrokers reports whether any queue may be on a remote broker, which may lack features of the
// builtin broker.
func hasBrokers(c *protocol.Config) bool {
	return c.Adapter.Name != config.AdapterBuiltin || len(c.Brokers) > 0
}

// validateWorker checks with the router shards that the brokers support the subscriptions that
// changed at the given time, and returns any warnings. A shard that has no owner accepts
// everything.
func (s *Service) validateWorker(ctx context.Context, w *protocol.Worker, changed time.Time) ([]string, error) {
	if !hasBrokers(s.configuration.state().config()) {
		return nil, nil
	}
	total, err := s.shardCount(ctx, "router")
	if total == 0 || err != nil {
		return nil, err
	}
	byShard := make(map[int][]protocol.Subscription)
	for _, sub := range w.Subscriptions {
		if sub.Kind != protocol.KindListen && sub.Since.Equal(changed) {
			i := shardmap.Index(sub.Queue, total)
			byShard[i] = append(byShard[i], sub)
		}
	}
	replies := make([]protocol.ValidateReply, total)
	group, ctx := errgroup.WithContext(ctx)
	for i, subs := range byShard {
		group.Go(func() (err error) {
			replies[i], err = s.validate(ctx, shardmap.Name("router", i), subs)
			return err
		})
	}
	err = group.Wait()
	var warnings []string
	for _, a := range replies {
		warnings = append(warnings, a.Warnings...)
	}
	return warnings, err
}

func (s *Service) validate(ctx context.Context, shard string, subs []protocol.Subscription) (protocol.ValidateReply, error) {
	reply, err := s.requestValidation(ctx, shard, protocol.ValidateRequest{Subscriptions: subs})
	if code := protocol.CodeOf(err); code == protocol.CodeUnsupported || code == protocol.CodeInvalidName {
		return reply, err
	}
	return reply, nil
}

func (s *Service) requestValidation(ctx context.Context, shard string, q protocol.ValidateRequest) (protocol.ValidateReply, error) {
	ctx, cancel := context.WithTimeout(ctx, confirmTimeout)
	defer cancel()
	return mesh.Request[protocol.ValidateReply](ctx, s.nc, protocol.SubjectRouterShard+shard+"."+protocol.VerbValidate, q)
}

// validateDefinition rejects a definition that the queue's broker does not support, and returns
// warnings for options that have no effect there.
func (s *Service) validateDefinition(ctx context.Context, queue string, d *protocol.QueueDefinition) ([]string, error) {
	total, err := s.shardCount(ctx, "router")
	if total == 0 || err != nil {
		return nil, err
	}
	sub := subscriptionOf(queue, d)
	if d.MaxRetries == protocol.DefaultMaxRetries {
		sub.MaxRetries = 0
	}
	reply, err := s.validate(ctx, shardmap.Name("router", shardmap.Index(sub.Queue, total)), []protocol.Subscription{sub})
	return reply.Warnings, err
}

// subscriptionOf returns a subscription with the same requirements as a queue definition.
func subscriptionOf(queue string, d *protocol.QueueDefinition) protocol.Subscription {
	return protocol.Subscription{Queue: scope.JobsQueue(queue), Type: d.Type, MaxRetries: d.MaxRetries, BackoffMs: d.BackoffMs, MaxPriority: uint8(d.MaxPriority)}
}
