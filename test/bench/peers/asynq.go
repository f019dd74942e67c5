package main

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"time"

	"github.com/hibiken/asynq"
)

const (
	// asynqServers is the number of worker servers. Each fetches one task at a time, so Asynq scales by
	// adding servers.
	asynqServers = 8
	// asynqConcurrency is the value in Asynq's README and benchmarks.
	asynqConcurrency = 10
	// asynqCheckInterval replaces the default of 1 s, for which a worker would pause whenever it has
	// emptied the queue.
	asynqCheckInterval = 20 * time.Millisecond
)

// asynqSystems returns Asynq on Redis with an append-only file: with the fsync policy that Redis
// recommends, and with the one that matches Waybill's default.
func asynqSystems(ctx context.Context) ([]system, error) {
	redis, version, err := findProgram(ctx, "redis-server", "/usr/bin", "redis-server")
	if err != nil {
		return nil, err
	}
	withPolicy := func(policy, durability string) system {
		return system{
			Name:       "asynq-" + policy,
			Title:      fmt.Sprintf("Asynq %s, Redis %s, appendfsync %s", moduleVersion("github.com/hibiken/asynq"), version, policy),
			Durability: fmt.Sprintf("%s (appendonly yes, appendfsync %s)", durability, policy),
			connect:    connectAsynq,
			start: func(ctx context.Context, dir, port string) (*server, error) {
				return startServer(exec.CommandContext(ctx, redis, "--bind", loopback, "--port", port, "--dir", dir,
					"--save", "", "--appendonly", "yes", "--appendfsync", policy))
			},
		}
	}
	return []system{withPolicy("everysec", "written; fsynced within about 1 s"), withPolicy("always", "fsynced")}, nil
}

type asynqQueue struct {
	redis     asynq.RedisClientOpt
	client    *asynq.Client
	inspector *asynq.Inspector
	servers   []*asynq.Server
}

func connectAsynq(_ context.Context, address string) (queue, error) {
	redis := asynq.RedisClientOpt{Addr: address, PoolSize: callers + pipelineStages*pipelineHandlers}
	client := asynq.NewClient(redis)
	if err := client.Ping(); err != nil {
		return nil, errors.Join(err, client.Close())
	}
	return &asynqQueue{redis: redis, client: client, inspector: asynq.NewInspector(redis)}, nil
}

func (q *asynqQueue) work(_ context.Context, handle func(payload []byte)) error {
	handler := asynq.HandlerFunc(func(_ context.Context, task *asynq.Task) error {
		handle(task.Payload())
		return nil
	})
	for range asynqServers {
		s := asynq.NewServer(q.redis, asynq.Config{Concurrency: asynqConcurrency, TaskCheckInterval: asynqCheckInterval, LogLevel: asynq.WarnLevel})
		if err := s.Start(handler); err != nil {
			return err
		}
		q.servers = append(q.servers, s)
	}
	return nil
}

func (q *asynqQueue) enqueue(ctx context.Context, payload []byte) error {
	_, err := q.client.EnqueueContext(ctx, asynq.NewTask("bench", payload))
	return err
}

func (q *asynqQueue) running(context.Context) (int, error) {
	info, err := q.inspector.GetQueueInfo("default")
	if err != nil {
		return 0, err
	}
	return info.Active, nil
}

func (q *asynqQueue) close(context.Context) error {
	for _, s := range q.servers {
		s.Shutdown()
	}
	return errors.Join(q.client.Close(), q.inspector.Close())
}
