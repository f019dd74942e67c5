//go:build integration

package rabbitmq_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"golang.org/x/sync/errgroup"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// declareSimilar declares the named queues tenant-FROM.mail up to, but without, tenant-TO.mail. It returns how many were refused.
func declareSimilar(t *testing.T, conn driver.Conn, from, to int) int64 {
	t.Helper()
	var refused atomic.Int64
	var all errgroup.Group
	all.SetLimit(8)
	for i := from; i < to; i++ {
		all.Go(func() error {
			q, err := conn.Queue(fmt.Sprintf("/jobs/tenant-%d.mail", i))
			if err == nil {
				err = q.Declare(t.Context(), driver.QueueSpec{Known: true}, "")
			}
			if protocol.CodeOf(err) == protocol.CodeConflict {
				refused.Add(1)
				return nil
			}
			return err
		})
	}
	if err := all.Wait(); err != nil {
		t.Fatal(err)
	}
	return refused.Load()
}

// raftLogs returns the name of each quorum queue with the ID of its Raft log. A queue that RabbitMQ forgets gets a new log.
func raftLogs(t *testing.T, server *live.RabbitMQ) []string {
	t.Helper()
	out := server.Control(t, "eval", `[io:format("~s=~s~n", [Name, ID]) || {Name, ID} <- ra_directory:list_registered(quorum_queues)], ok.`)
	return slices.DeleteFunc(strings.Fields(out), func(line string) bool { return !strings.Contains(line, "=") })
}

// RabbitMQ has saved the first queues before it gets the others, and crashes before it saves those.
func TestSoakSimilarNames_CrashKeepsOlderQueues(t *testing.T) {
	t.Parallel()
	server := live.StartRabbitMQ(t)
	conn := openDriver(t, server.VirtualHost(t)).Connect(t.Context())
	declareSimilar(t, conn, 100, 140)
	// A table that keeps changing is never saved, as on a broker that constantly creates and deletes the queues of runs.
	server.Control(t, "eval", `T = maps:get(directory_rev, maps:get(names, ra_system:fetch(quorum_queues))), ok = dets:sync(T),
		spawn(fun Change() -> dets:delete(T, absent), dets:lookup(T, absent), timer:sleep(50), Change() end), ok.`)
	older := raftLogs(t, server)
	t.Logf("refused %d of 400 names", declareSimilar(t, conn, 140, 500))
	server.Kill(t)
	server.Start(t)
	now := raftLogs(t, server)
	lost := slices.DeleteFunc(slices.Clone(older), func(log string) bool { return slices.Contains(now, log) })
	if len(older) != 80 || len(lost) > 0 {
		t.Errorf("RabbitMQ forgot %d of the %d older queues, want none of 80: %v", len(lost), len(older), lost)
	}
}

func TestSimilarNames_RefuseSubscriberAndKeepTopic(t *testing.T) {
	t.Parallel()
	p := startOn(t, live.SharedRabbitMQ(t))
	topic := strings.Repeat("t", 150) // longer names fill a bucket sooner
	var err error
	for i := 100; i < 200 && err == nil; i++ {
		_, err = p.client.Observe(t.Context(), topic, func(context.Context, *client.Delivery) error { return nil }, client.ObserverID(fmt.Sprint("node-", i)))
	}
	if protocol.CodeOf(err) != protocol.CodeConflict || !strings.Contains(err.Error(), "allow_similar_names") {
		t.Fatalf("got %v, want CONFLICT with the remedy", err)
	}
	harness.Publish(t, p.client, client.Topic(topic), "x")
}
