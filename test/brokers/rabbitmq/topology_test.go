//go:build integration

package rabbitmq_test

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

func startOn(t *testing.T, server *live.RabbitMQ) *fixture {
	t.Helper()
	at := server.VirtualHost(t)
	m := startMesh(t, at)
	return &fixture{T: t, mesh: m, server: server, amqp: at, client: m.Connect()}
}

// A crash can make RabbitMQ lose a queue that was just created, but only the most recent one. Each
// kind of queue therefore needs its own crash.
func TestNewQueue_SurvivesBrokerCrash(t *testing.T) { //nolint:tparallel // each subtest kills the broker
	t.Parallel()
	server := live.StartRabbitMQ(t)
	t.Run("Holding", func(t *testing.T) { startOn(t, server).crashAfterFirstRetry(false) })
	t.Run("HoldingWithRouter", func(t *testing.T) { startOn(t, server).crashAfterFirstRetry(true) })
	t.Run("Main", func(t *testing.T) {
		p := startOn(t, server)
		id := p.publish("crash", "r", "x")
		server.Kill(t)
		server.Start(t)
		harness.Await(t, "the mesh to reconnect", p.mesh.Ready)
		d := harness.Receive(t, "the confirmed message", p.work("crash", "r"))
		d.End <- nil
		if d.ID != id {
			t.Errorf("got message %s, want %s", d.ID, id)
		}
	})
}

// crashAfterFirstRetry kills the broker as soon as the queue that holds delayed retries exists.
func (p *fixture) crashAfterFirstRetry(killsMesh bool) {
	ids := p.mesh.PublishNumbers(p.client, client.Queue("crash", "r"), 100)
	var handled sync.Map
	conn := p.connection()
	harness.Work(p, p.client, "crash", "r", func(_ context.Context, d *client.Delivery) error {
		if d.Attempt == 1 {
			return errFails
		}
		handled.Store(d.ID, true)
		return nil
	}, client.Backoff(2*time.Second))
	harness.Await(p, "the holding queue", func() bool {
		ch, err := conn.Channel()
		if err != nil {
			conn = p.connection()
			return false
		}
		_, err = ch.QueueDeclarePassive("queue:crash:r.retry.2000", true, false, false, false, nil)
		return err == nil
	})
	harness.Wait(p, 200*time.Millisecond) // RabbitMQ now confirms messages, but has not saved the queue
	p.server.Kill(p)
	p.server.Start(p)
	if killsMesh { // before it has repaired the queue
		p.mesh.Kill()
		p.mesh.Restart()
	}
	harness.Await(p, "all 100 messages to be handled", func() bool {
		return !slices.ContainsFunc(ids, func(id string) bool { _, ok := handled.Load(id); return !ok })
	})
	p.mesh.AwaitDead("crash", "r", 0)
	p.Logf("leaderless queues replaced: %d", strings.Count(p.mesh.Process().Output(), "has no leader after a broker crash"))
}

// callRa calls a function of RabbitMQ's Raft library on a queue. After stop_server, the queue replies with noproc, as
// it does after a crash during its creation.
func (p *fixture) callRa(function, queue string) {
	p.Helper()
	p.server.Control(p, "eval", "ok = ra:"+function+"(quorum_queues, {'"+p.vhost()+"_"+queue+"', node()}).")
}

func TestNewQueue_IsReplacedIfItDoesNotStart(t *testing.T) {
	t.Parallel()
	p := startOn(t, live.SharedRabbitMQ(t))
	const queue = "queue:e:r"
	deliveries := p.work("e", "r")
	p.awaitDepth(queue, 0)
	p.mesh.Kill()
	if err := p.channel().ExchangeDeclare(queue+".new", "fanout", true, false, true, false, nil); err != nil {
		t.Fatal(err)
	}
	p.callRa("stop_server", queue)
	p.mesh.Restart()
	harness.Await(t, "the queue to be deleted", func() bool {
		return strings.Contains(p.mesh.Process().Output(), "has no leader after a broker crash")
	})
	id := p.publish("e", "r", "x")
	d := harness.Receive(t, "a message of the new queue", deliveries)
	d.End <- nil
	if d.ID != id {
		t.Errorf("got message %s, want %s", d.ID, id)
	}
}

// A crash during a deletion can leave a queue that is still listed, but never runs again.
func TestInterruptedDeletion_IsCompleted(t *testing.T) {
	t.Parallel()
	const queue, deleteMethod = "queue:e:r", "\x00\x32\x00\x28\x00\x00\x09"
	server := live.SharedRabbitMQ(t)
	at, err := url.Parse(server.VirtualHost(t))
	if err != nil {
		t.Fatal(err)
	}
	var trigger atomic.Pointer[string]
	at.Host = harness.NewWiretap(t, at.Host, resetOn(&trigger), func() noHook { return noHook{} }).Address()
	p := &fixture{T: t, server: server, amqp: at.String()}
	q := newProbedQueue(t, p, nil)
	harness.Await(t, "the queue to be durable", func() bool {
		return p.channel().ExchangeDeclarePassive(queue+".new", "fanout", true, false, true, false, nil) != nil
	})

	trigger.Store(new(deleteMethod + queue))
	if err := q.handle.(driver.Trimmer).Trim(t.Context(), nil); err == nil {
		t.Fatal("the deletion was not interrupted")
	}
	p.callRa("stop_server", queue)

	// A new driver knows nothing of the deletion, as after a crash of the router.
	next := &probedQueue{fixture: p, driver: openDriver(t, p.amqp)}
	next.queryUntil("the queue to be deleted", func() bool { return len(p.queues()) == 1 }) // the dead-letter queue stays
}

func TestStoppedQueue_IsKeptAndDoesNotInterruptOthers(t *testing.T) {
	t.Parallel()
	p := startOn(t, live.SharedRabbitMQ(t))
	id := p.publish("e", "stopped", "x")
	p.callRa("stop_server", "queue:e:stopped")
	closedConnections := func() int {
		return strings.Count(p.server.Log(t), "failed consuming from quorum queue 'queue:e:stopped' in vhost '"+p.vhost())
	}
	stopped, healthy := p.work("e", "stopped"), p.work("e", "healthy")
	harness.Await(t, "RabbitMQ to refuse the consumer", func() bool { return closedConnections() > 0 })
	p.publish("e", "healthy", "x")
	d := harness.Receive(t, "a message of the healthy queue", healthy)
	before := closedConnections()
	harness.Wait(t, 15*time.Second) // longer than a new queue may be broken
	d.End <- nil
	if closedConnections() != before {
		t.Error("the consumers' connection was closed again")
	}
	p.callRa("restart_server", "queue:e:stopped")
	d = harness.Receive(t, "the message of the restarted queue", stopped)
	d.End <- nil
	if d.ID != id {
		t.Errorf("got message %s, want %s", d.ID, id)
	}
}

func TestStoppedQueue_DoesNotCountAsEmpty(t *testing.T) {
	t.Parallel()
	p := startOn(t, live.SharedRabbitMQ(t))
	p.publish("e", "r", "x")
	p.callRa("stop_server", "queue:e:r")
	harness.Wait(t, 31*time.Second) // on a newer connection, the router verifies every count
	harness.Await(t, "the counts to be unknown", func() bool { return p.mesh.Queue("e", "r").PartialReason != "" })
}

func TestTopology_RestoredAfterVirtualHostIsRecreated(t *testing.T) {
	t.Parallel()
	p := startOn(t, live.SharedRabbitMQ(t))
	if _, err := p.client.Observe(t.Context(), "orders", func(context.Context, *client.Delivery) error { return nil }, client.ObserverID("a")); err != nil {
		t.Fatal(err)
	}
	receive := p.mesh.OfflineObserver(p.client, "orders", "c")
	p.mesh.PublishNumbers(p.client, client.Topic("orders"), 1)
	p.server.Admin(t, http.MethodDelete, "/api/vhosts/"+p.vhost(), nil, nil)
	harness.Await(t, "the mesh to lose its connection", func() bool { return !p.mesh.Ready() })
	p.server.Admin(t, http.MethodPut, "/api/vhosts/"+p.vhost(), struct{}{}, nil)
	p.server.Admin(t, http.MethodPut, "/api/permissions/"+p.vhost()+"/guest", map[string]string{"configure": ".*", "write": ".*", "read": ".*"}, nil)
	p.awaitDepth("iii.orders.observer:a.queue", 0)
	receive(p.mesh.PublishNumbers(p.client, client.Topic("orders"), 20))
	p.mesh.AwaitBrokerWarning("rabbitmq", "was missing")
}

type noHook struct{}

func (noHook) OnFrame([]byte)       {}
func (noHook) Violations() []string { return nil }

// resetOn returns a proxy codec that forwards bytes unchanged, but closes the first connection that
// carries the text stored in trigger.
func resetOn(trigger *atomic.Pointer[string]) harness.Codec[[]byte] {
	return harness.Codec[[]byte]{
		Reader: func(from io.Reader) func() ([]byte, error) {
			buf := make([]byte, 64<<10)
			return func() ([]byte, error) {
				n, err := from.Read(buf)
				if text := trigger.Load(); text != nil && bytes.Contains(buf[:n], []byte(*text)) && trigger.CompareAndSwap(text, nil) {
					return nil, io.EOF
				}
				return buf[:n], err
			}
		},
		Writer: func(to io.Writer) func([]byte) error {
			return func(data []byte) error { _, err := to.Write(data); return err }
		},
	}
}

func TestHistory_SurvivesInspectionConnectionReset(t *testing.T) {
	t.Parallel()
	at, err := url.Parse(live.SharedRabbitMQ(t).VirtualHost(t))
	if err != nil {
		t.Fatal(err)
	}
	var trigger atomic.Pointer[string]
	at.Host = harness.NewWiretap(t, at.Host, resetOn(&trigger), func() noHook { return noHook{} }).Address()
	m := startMesh(t, at.String())
	id := harness.Publish(t, m.Connect(), client.Queue("reset", "r"), "x").MessageID
	trigger.Store(new("queue:reset:r.dlq"))
	if got := m.Run("message", "history", id); !strings.Contains(got.Stderr, "cannot be searched (/queue/reset/r on rabbitmq") {
		t.Errorf("got %+v, want the queue that holds the message", got)
	}
	if trigger.Load() != nil {
		t.Error("no connection was reset while counting")
	}
	if log := m.Process().Output(); strings.Count(log, "connection=publish") > 1 {
		t.Errorf("the publish connection was interrupted:\n%s", log)
	}
}
