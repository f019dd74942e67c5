package functions

import (
	"cmp"
	"context"
	"slices"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/registry/internal/meshconfig"
)

// defineQueue defines a named queue and clears the revision, which is not part of the function's result.
func (p *Provider) defineQueue(ctx context.Context, q protocol.DefineRequest) (protocol.DefineReply, error) {
	reply, err := p.config.Define(ctx, q)
	reply.Revision = 0
	return reply, err
}

// listTopics lists topics and named queues, including empty named queues.
func (p *Provider) listTopics(ctx context.Context, _ protocol.Empty) ([]wire.TopicSummary, error) {
	now, err := p.config.Load(ctx)
	if err != nil {
		return nil, err
	}
	topics, err := admin.Topics(ctx, p.nc, now.BrokerKind)
	if err != nil {
		return nil, err
	}
	for name := range now.Queues() {
		if !slices.ContainsFunc(topics, func(t wire.TopicSummary) bool { return t.Name == name }) {
			topics = append(topics, wire.TopicSummary{Name: name, BrokerType: now.BrokerKind(scope.JobsQueue(name))})
		}
	}
	slices.SortFunc(topics, func(a, b wire.TopicSummary) int { return cmp.Compare(a.Name, b.Name) })
	return topics, nil
}

func (p *Provider) topicStats(ctx context.Context, q wire.TargetRequest) (wire.TopicStats, error) {
	_, sources, err := sourcesOf(&q)
	if err != nil {
		return wire.TopicStats{}, err
	}
	stats, err := admin.TopicStats(ctx, p.nc, sources)
	if err != nil {
		return stats, err
	}
	now, err := p.config.Load(ctx)
	if err != nil {
		return stats, err
	}
	if name, ok := scope.NamedQueue(sources[0].Queue); ok {
		if d, defined := now.Queues()[name]; defined {
			stats.Config = &d
		}
	}
	if stats.Dead == 0 {
		stats.DLQUnsupported = p.dlqUnsupportedReason(ctx, now, sources)
	}
	return stats, nil
}

// dlqUnsupportedReason returns the UNSUPPORTED error message for the first source whose broker has
// no dead-letter queue, or the empty string if all sources support dead letters.
func (p *Provider) dlqUnsupportedReason(ctx context.Context, now *meshconfig.State, sources []admin.Source) string {
	for _, source := range sources {
		queue := cmp.Or(source.Queue, source.Topic+"::@any")
		if !config.IsTopicsOnly(now.BrokerKind(queue)) {
			continue
		}
		_, err := mesh.Call(ctx, p.nc, wire.OpDLQList, wire.DLQListRequest{Queue: source.Queue, Topic: source.Topic, Limit: 1})
		if protocol.CodeOf(err) == protocol.CodeUnsupported {
			return protocol.AsError(err).Message
		}
	}
	return ""
}

func (p *Provider) deadTopics(ctx context.Context, q wire.DLQTopicsRequest) ([]wire.DLQTopic, error) {
	now, err := p.config.Load(ctx)
	if err != nil {
		return nil, err
	}
	dead, err := admin.DeadTopics(ctx, p.nc, now.BrokerKind)
	if err != nil || !q.IncludeEmpty {
		return dead, err
	}
	topics, err := p.listTopics(ctx, protocol.Empty{})
	if err != nil {
		return nil, err
	}
	for _, t := range topics {
		if !slices.ContainsFunc(dead, func(d wire.DLQTopic) bool { return d.Topic == t.Name }) {
			dead = append(dead, wire.DLQTopic{Topic: t.Name, BrokerType: t.BrokerType})
		}
	}
	slices.SortFunc(dead, func(a, b wire.DLQTopic) int { return cmp.Compare(a.Topic, b.Topic) })
	return dead, nil
}
