//go:build integration

package rabbitmq_test

import (
	"errors"
	"net/http"
	"net/url"
	"strings"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// fixture is a mesh whose queues are in a RabbitMQ virtual host.
type fixture struct {
	*testing.T
	mesh   *harness.Mesh
	server *live.RabbitMQ
	amqp   string
	client *client.Client
}

// The subtests share one mesh.
func TestRabbit_Scenarios(t *testing.T) {
	t.Parallel()
	server := live.SharedRabbitMQ(t)
	at := server.VirtualHost(t)
	mesh := harness.Start(t, harness.OnRabbitMQ(t, at)...)
	for name, test := range map[string]func(*fixture){
		"HoldingQueueOutlivesItsMessages": (*fixture).holdingQueue, "InvalidNames": (*fixture).invalidNames,
		"MissingDeadLetters": (*fixture).missingDeadLetters, "OperatorPolicy": (*fixture).operatorPolicy, "QueueDeleted": (*fixture).queueDeleted, "LossyQueues": (*fixture).lossyQueues,
		"ExpiringHoldingQueue": (*fixture).expiringHoldingQueue, "HoldingQueueDeleted": (*fixture).holdingQueueDeleted, "ExternalHoldingQueue": (*fixture).externalHoldingQueue, "Delays": (*fixture).delays, "DelaysWithPriorities": (*fixture).delaysWithPriorities, "LongestDelay": (*fixture).longestDelay,
		"CopiedHeaders": (*fixture).copiedHeaders, "IdenticalDeadLetters": (*fixture).identicalDeadLetters, "ExternalMessageKeepsAttempts": (*fixture).externalMessageKeepsAttempts,
		"DuplicateDeadLetters": (*fixture).duplicateDeadLetters, "DeadLetterOrder": (*fixture).deadLetterOrder, "DeadLetterPagination": (*fixture).deadLetterPagination,
		"PikaMessages": (*fixture).pikaMessages, "Orphans": (*fixture).orphans, "History": (*fixture).history, "TopicStats": (*fixture).topicStats, "ExternalJobs": (*fixture).externalJobs, "PrefetchResize": (*fixture).prefetchResize,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			m := mesh.For(t)
			test(&fixture{T: t, mesh: m, server: server, amqp: at, client: m.Connect()})
		})
	}
}

// connection opens an AMQP connection that is closed when the test ends.
func (p *fixture) connection() *amqp.Connection {
	p.Helper()
	conn, err := amqp.Dial(p.amqp)
	if err != nil {
		p.Fatal(err)
	}
	p.Cleanup(func() { conn.Close() })
	return conn
}

// channel opens a channel on a new connection.
func (p *fixture) channel() *amqp.Channel {
	p.Helper()
	ch, err := p.connection().Channel()
	if err != nil {
		p.Fatal(err)
	}
	return ch
}

// put publishes a message directly to RabbitMQ, bypassing the mesh. It retries until the queue
// accepts the message.
func (p *fixture) put(queue string, message amqp.Publishing) {
	p.Helper()
	ch := p.channel()
	if err := ch.Confirm(false); err != nil {
		p.Fatal(err)
	}
	returns := ch.NotifyReturn(make(chan amqp.Return, 1))
	harness.Await(p, queue+" to accept a message", func() bool {
		confirm, err := ch.PublishWithDeferredConfirm("", queue, true, false, message)
		if err != nil {
			p.Fatal(err)
		}
		confirmed := confirm.Wait()
		select {
		case <-returns:
			return false
		default:
			return confirmed
		}
	})
}

// depth returns the number of ready messages in a queue, or -1 if the queue does not exist.
func (p *fixture) depth(queue string) int {
	p.Helper()
	n, err := harness.RabbitMQDepth(p, p.channel(), queue)
	if e, is := errors.AsType[*amqp.Error](err); is && e.Code == amqp.NotFound {
		return -1
	}
	if err != nil {
		p.Fatal(err)
	}
	return n
}

// awaitDepth waits until a queue has n ready messages. It reuses one connection and opens a channel
// per poll, because polling a missing queue closes the channel and frequent connects would slow
// down the broker.
func (p *fixture) awaitDepth(queue string, n int) {
	p.Helper()
	conn := p.connection()
	harness.Await(p, queue+" to reach the expected depth", func() bool {
		ch, err := conn.Channel()
		if err != nil { // RabbitMQ closes the connection if the queue is still being created
			conn = p.connection()
			return false
		}
		defer ch.Close()
		got, err := harness.RabbitMQDepth(p, ch, queue)
		return err == nil && got == n
	})
}

// vhost returns the virtual host name for management API paths.
func (p *fixture) vhost() string {
	at, err := url.Parse(p.amqp)
	if err != nil {
		p.Fatal(err)
	}
	return strings.TrimPrefix(at.Path, "/")
}

// queueInfo is a queue as reported by the management API.
type queueInfo struct {
	Name      string         `json:"name"`
	Type      string         `json:"type"`
	Arguments map[string]any `json:"arguments"`
}

func (p *fixture) queues() (all []queueInfo) {
	p.Helper()
	p.server.Admin(p, http.MethodGet, "/api/queues/"+p.vhost(), nil, &all)
	return all
}

func (p *fixture) publish(execution, route, data string, opts ...client.PublishOption) string {
	p.Helper()
	return harness.Publish(p, p.client, client.Queue(execution, route), data, opts...).MessageID
}

// work starts a worker whose deliveries the test settles manually.
func (p *fixture) work(execution, route string, opts ...client.WorkOption) <-chan harness.ManualDelivery {
	p.Helper()
	all, _ := harness.WorkManually(p, p.client, execution, route, opts...)
	return all
}

var errFails = errors.New("it fails")
