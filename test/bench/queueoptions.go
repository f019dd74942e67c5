package main

import (
	"context"
	"fmt"
	"strconv"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// optionVariants lists the queues of the queue-options scenario. The first is the plain one.
var optionVariants = []struct {
	title   string
	options protocol.QueueOptions
	publish func(m *client.Message, i int)
}{
	{"plain", protocol.QueueOptions{}, func(*client.Message, int) {}},
	{"with priorities", protocol.QueueOptions{MaxPriority: 10}, func(m *client.Message, i int) { m.Priority = uint8(i % 10) }},
	{"with unique keys", protocol.QueueOptions{}, func(m *client.Message, i int) { m.UniqueKey = strconv.Itoa(i) }},
	{"with an ample rate limit", protocol.QueueOptions{RateLimit: "200000/1s"}, func(*client.Message, int) {}},
}

func optionRows() (rows []row) {
	for _, v := range optionVariants {
		rows = append(rows, row{v.title, "/s"})
	}
	return rows
}

// queueOptions measures how fast a worker with the default concurrency drains each variant of a queue, twice in turn.
func queueOptions(ctx context.Context, m *measurement, mesh *meshBroker) ([]float64, error) {
	const passes = 2
	worker, err := client.Connect(ctx, mesh.url, client.Name("bench/worker"))
	if err != nil {
		return nil, err
	}
	mesh.workers = append(mesh.workers, worker)
	rates, n := make([]float64, len(optionVariants)), m.settings.TenantBacklog/4
	for i := range passes * len(optionVariants) {
		variant, q := i%len(optionVariants), &tenantQueue{mesh: mesh, worker: worker, name: fmt.Sprint("options", i)}
		if err := fillVariant(ctx, q, variant, n); err != nil {
			return nil, err
		}
		took, err := m.timed(ctx, func() (int, error) {
			if err := q.work(ctx, protocol.DefaultConcurrency, func(string) {}); err != nil {
				return 0, err
			}
			return n, q.awaitHandled(ctx, n)
		})
		if err != nil {
			return nil, err
		}
		rates[variant] += float64(n) / took.Seconds() / passes
	}
	return rates, nil
}

func fillVariant(ctx context.Context, q *tenantQueue, variant, n int) error {
	v := optionVariants[variant]
	v.options.Type, v.options.QueueConcurrency = protocol.TypeConcurrent, protocol.MaxConcurrency
	if _, err := q.mesh.producer.Define(ctx, q.name, client.Options(v.options)); err != nil {
		return err
	}
	messages := make([]client.Message, n)
	for i := range messages {
		messages[i] = client.Message{To: client.Job(q.name, protocol.DefaultNamespace, q.name), Data: tenantJob("busy")}
		v.publish(&messages[i], i)
	}
	_, err := q.mesh.producer.PublishMany(ctx, messages)
	return err
}
