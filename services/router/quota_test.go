package router_test

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router"
)

// smallMemory allows a backlog of fewer than 128 messages.
func smallMemory(o *router.Options) { o.MemoryLimit = 128 << 10 }

func (f *fixture) fillQuota(publish func() (protocol.PublishAck, *protocol.Error)) {
	f.Helper()
	for range 128 {
		if _, refused := publish(); refused != nil {
			if refused.Code != protocol.CodeQuotaExceeded {
				f.Fatalf("got %v, want QUOTA_EXCEEDED", refused)
			}
			return
		}
	}
	f.Fatal("128 publishes were accepted, want QUOTA_EXCEEDED")
}

func TestDefaultQuota_RefusesOnlyTheFullQueue(t *testing.T) {
	t.Parallel()
	for name, limit := range map[string]func(*router.Options){
		"memory": smallMemory,
		"storage": func(o *router.Options) {
			o.Space = func() (wire.DiskSpace, error) { return wire.DiskSpace{Free: 64 << 10, Total: 64 << 10}, nil }
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newFixture(t)
			f.startRouter("a", limit)
			publishWithID := func() {
				reply, err := f.nc.RequestMsgWithContext(f.timeoutContext(), &nats.Msg{
					Subject: clientwire.PublishQueueSubject("e1", "r"), Header: nats.Header{protocol.HeaderDedup: {"id"}}, Data: []byte("payload"),
				})
				f.must(err)
				if refused := protocol.ParseErrorBody(reply.Data); refused != nil {
					t.Errorf("got %v, want a receipt", refused)
				}
			}
			publishWithID()
			f.fillQuota(func() (protocol.PublishAck, *protocol.Error) { return f.publish("r") })
			publishWithID() // a duplicate needs no quota
			f.mustPublish("other")
			f.startWorker(queueOf("r"), nil).acknowledgeAll()
			f.awaitEmpty("r")
			f.mustPublish("r")
		})
	}
}

func TestDefaultQuota_RefusesOnlyTheFullTopic(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.startRouter("a", smallMemory)
	for _, queue := range []string{"t::observer:a", "t::observer:b", "t::observer:c"} {
		f.subscriber("t", queue, protocol.KindObserve)
	}
	f.fillQuota(func() (protocol.PublishAck, *protocol.Error) { return f.publishTopic("t", nil) })
	for range 16 {
		f.mustPublish("other")
	}
}

func TestDefaultQuota_CountsDeadLettersAgainstTheirQueue(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.startRouter("a", smallMemory)
	dead := wire.Usage{Memory: 48 << 10}
	load, err := json.Marshal(wire.Load{Service: "dlq", Instance: "a", Shards: map[string]wire.ShardLoad{
		"dlq-00": {Usage: dead, Queues: map[string]wire.Usage{queueOf("r"): dead}},
	}})
	f.must(err)
	f.must(f.nc.Publish(wire.SubjectLoad, load))
	f.await("the load report", func() bool {
		stats, err := mesh.Request[wire.Stats](f.timeoutContext(), f.nc, wire.OpStats.Subject, protocol.Empty{})
		f.must(err)
		return stats.Gauges["memory_quota_ratio"] >= 0.75
	})
	if _, refused := f.publish("r"); refused == nil || refused.Code != protocol.CodeQuotaExceeded {
		t.Errorf("got %v, want QUOTA_EXCEEDED", refused)
	}
	f.mustPublish("other")
}

func TestStorageLimit_CountsOtherServices(t *testing.T) {
	t.Parallel()
	const quota = 1 << 20
	f := newFixture(t)
	f.startRouter("a", func(o *router.Options) { o.Limits.StorageBytes = 3 * quota })
	reportDeadLetters := func(quotas int64) {
		load, err := json.Marshal(wire.Load{Service: "dlq", Instance: "a", Shards: map[string]wire.ShardLoad{
			"dlq-00": {Usage: wire.Usage{Storage: quotas * quota}},
		}})
		f.must(err)
		f.must(f.nc.Publish(wire.SubjectLoad, load))
		f.await("the load report", func() bool {
			stats, err := mesh.Request[wire.Stats](f.timeoutContext(), f.nc, wire.OpStats.Subject, protocol.Empty{})
			f.must(err)
			return int64(stats.Gauges["storage_quota_ratio"]) == quotas
		})
	}
	reportDeadLetters(2)
	if _, refused := f.publish("r"); refused == nil || refused.Code != protocol.CodeQuotaExceeded || !strings.Contains(refused.Message, "limits.storage_bytes") {
		t.Fatalf("got %v, want QUOTA_EXCEEDED that names limits.storage_bytes", refused)
	}
	reportDeadLetters(0)
	f.mustPublish("r")
}
