package admin

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// Topics returns the topics that have subscriber queues and the named queues (job queues) that are
// in use, sorted by name. kindOf returns the type of the broker that stores a queue.
func Topics(ctx context.Context, nc *nats.Conn, kindOf func(queue string) string) ([]wire.TopicSummary, error) {
	subscribers, err := completeQueues(ctx, nc, wire.QueuesRequest{Subscribers: true}, nil)
	if err != nil {
		return nil, err
	}
	named, err := completeQueues(ctx, nc, wire.QueuesRequest{After: scope.JobsPrefix}, func(q *wire.QueueInfo) bool {
		return strings.HasPrefix(q.Queue, scope.JobsPrefix)
	})
	if err != nil {
		return nil, err
	}
	byName, kinds := map[string]int{}, map[string]string{}
	for i := range subscribers {
		q := &subscribers[i]
		byName[q.Topic] += 0
		kinds[q.Topic] = kindOf(q.Queue)
		if q.Receiving || q.Consumers > 0 {
			byName[q.Topic]++
		}
	}
	for i := range named {
		name := bareName(&named[i])
		byName[name] += named[i].Consumers
		kinds[name] = kindOf(named[i].Queue)
	}
	topics := []wire.TopicSummary{}
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		topics = append(topics, wire.TopicSummary{Name: name, BrokerType: kinds[name], Subscribers: byName[name]})
	}
	return topics, nil
}

// DeadTopics returns the topics, named queues and execution queues that have dead letters, sorted
// by name. kindOf returns the type of the broker that stores a queue.
func DeadTopics(ctx context.Context, nc *nats.Conn, kindOf func(queue string) string) ([]wire.DLQTopic, error) {
	queues, err := completeQueues(ctx, nc, wire.QueuesRequest{}, nil)
	if err != nil {
		return nil, err
	}
	byName := map[string]*wire.DLQTopic{}
	for i := range queues {
		q := &queues[i]
		if q.Dead == 0 && q.PartialReason == "" {
			continue
		}
		name := bareName(q)
		if byName[name] == nil {
			byName[name] = &wire.DLQTopic{Topic: name}
		}
		topic := byName[name]
		topic.BrokerType, topic.PartialReason = kindOf(q.Queue), cmp.Or(topic.PartialReason, q.PartialReason)
		topic.Messages += q.Dead
	}
	dead := []wire.DLQTopic{}
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		dead = append(dead, *byName[name])
	}
	return dead, nil
}

// TopicStats sums the counts of all queues in sources. A source that does not exist counts as zero.
func TopicStats(ctx context.Context, nc *nats.Conn, sources []Source) (wire.TopicStats, error) {
	var stats wire.TopicStats
	for _, source := range sources {
		queues, err := completeQueues(ctx, nc, wire.QueuesRequest{Queue: source.Queue, Topic: source.Topic}, nil)
		if err != nil {
			return stats, err
		}
		for i := range queues {
			q := &queues[i]
			stats.Depth += q.Ready + q.InFlight + q.Delayed + q.InHandover
			stats.Consumers += q.Consumers
			stats.Dead += q.Dead
			stats.PartialReason = cmp.Or(stats.PartialReason, q.PartialReason)
			stats.Delivered += q.Counters[wire.CountDelivered]
			stats.Failed += q.Counters[wire.CountFailed]
		}
	}
	return stats, nil
}
