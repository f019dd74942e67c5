//go:build integration

package rabbitmq_test

import (
	"bufio"
	"cmp"
	"encoding/binary"
	"errors"
	"io"
	"net/url"
	"regexp"
	"slices"
	"sync"
	"testing"

	"github.com/google/uuid"
	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// The class and method numbers of AMQP methods.
const (
	channelOpen  = 20<<16 | 10
	basicConsume = 60<<16 | 21 // the broker's confirmation
	basicCancel  = 60<<16 | 30
	basicDeliver = 60<<16 | 60
	basicAck     = 60<<16 | 80
	basicReject  = 60<<16 | 90
	basicNack    = 60<<16 | 120
)

// amqpFrame is one frame as it is sent, or the header that starts a connection.
type amqpFrame []byte

const frameHeader, methodFrame, frameEnd = 7, 1, 0xce

var amqpCodec = harness.Codec[amqpFrame]{
	Reader: func(from io.Reader) func() (amqpFrame, error) {
		r := bufio.NewReader(from)
		return func() (amqpFrame, error) {
			head, err := r.Peek(frameHeader)
			if err != nil {
				return nil, err
			}
			size := uint32(frameHeader + 1)
			if head[0] != 'A' {
				size += binary.BigEndian.Uint32(head[3:])
			}
			f := make(amqpFrame, size)
			_, err = io.ReadFull(r, f)
			return f, err
		}
	},
	Writer: func(to io.Writer) func(amqpFrame) error {
		return func(f amqpFrame) error { _, err := to.Write(f); return err }
	},
}

func newMethod(channel uint16, method uint32, arguments []byte) amqpFrame {
	f := binary.BigEndian.AppendUint16([]byte{methodFrame}, channel)
	f = binary.BigEndian.AppendUint32(f, uint32(4+len(arguments)))
	return append(append(binary.BigEndian.AppendUint32(f, method), arguments...), frameEnd)
}

// method returns zeros for any other kind of frame.
func (f amqpFrame) method() (channel uint16, method uint32, arguments []byte) {
	if f[0] != methodFrame {
		return 0, 0, nil
	}
	return binary.BigEndian.Uint16(f[1:]), binary.BigEndian.Uint32(f[frameHeader:]), f[frameHeader+4:]
}

// tappedChannel is what a timeoutProxy knows of one channel.
type tappedChannel struct {
	consumers int
	first     []byte   // the encoded tag of the first consumer that received a delivery
	tags      []uint64 // that consumer's deliveries
	isOverdue bool
}

// tappedChannels holds the channels of one connection.
type tappedChannels map[uint16]*tappedChannel

func (tappedChannels) Violations() []string { return nil }

func (all tappedChannels) OnFrame(f amqpFrame) {
	switch channel, method, arguments := f.method(); method {
	case channelOpen:
		all[channel] = &tappedChannel{}
	case basicConsume:
		all[channel].consumers++
	case basicDeliver:
		c, end := all[channel], 1+int(arguments[0])
		if c.first == nil {
			c.first = arguments[:end]
		}
		if slices.Equal(c.first, arguments[:end]) {
			c.tags = append(c.tags, binary.BigEndian.Uint64(arguments[end:]))
		}
	}
}

// timeoutProxy imitates the consumer timeout of RabbitMQ 4.3 and later. Such a server cancels only the overdue consumer,
// requeues its deliveries, keeps the channel open, and ignores the settlements of those deliveries.
type timeoutProxy struct {
	*harness.Wiretap[amqpFrame, tappedChannels]
	url string
}

type tappedConn = harness.TappedConn[amqpFrame, tappedChannels]

func newTimeoutProxy(t *testing.T, amqpURL string) *timeoutProxy {
	t.Helper()
	at, err := url.Parse(amqpURL)
	if err != nil {
		t.Fatal(err)
	}
	tap := harness.NewWiretap(t, at.Host, amqpCodec, func() tappedChannels { return tappedChannels{} })
	tap.Drop(func(conn *tappedConn, f amqpFrame) bool {
		channel, method, arguments := f.method()
		c := conn.Hook[channel]
		return (method == basicAck || method == basicReject || method == basicNack) &&
			c.isOverdue && slices.Contains(c.tags, binary.BigEndian.Uint64(arguments))
	})
	at.Host = tap.Address()
	return &timeoutProxy{tap, at.String()}
}

// eachConsuming calls f for every channel that has received a delivery.
func (p *timeoutProxy) eachConsuming(f func(conn *tappedConn, channel uint16, c *tappedChannel)) {
	p.WithConns(func(all []*tappedConn) {
		for _, conn := range all {
			for channel, c := range conn.Hook {
				if c.first != nil && !conn.Ended {
					f(conn, channel, c)
				}
			}
		}
	})
}

// expire times out the first consumer of every channel. None of its deliveries may have been settled.
func (p *timeoutProxy) expire(t *testing.T) {
	t.Helper()
	const noWait, requeue = 1, 2
	p.eachConsuming(func(conn *tappedConn, channel uint16, c *tappedChannel) {
		c.isOverdue = true
		cancel := newMethod(channel, basicCancel, append(slices.Clone(c.first), noWait))
		errs := []error{conn.Send(cancel), conn.Reply(cancel)}
		for _, tag := range c.tags {
			errs = append(errs, conn.Send(newMethod(channel, basicNack, append(binary.BigEndian.AppendUint64(nil, tag), requeue))))
		}
		if err := errors.Join(errs...); err != nil {
			t.Error(err)
		}
	})
}

func TestRelease43_ConsumerTimeoutKeepsUnfinishedMessages(t *testing.T) {
	t.Parallel()
	const queue, messages = "queue:e:r", 20
	server := live.SharedRabbitMQ(t)
	p := &fixture{T: t, server: server, amqp: server.VirtualHost(t)}
	proxy := newTimeoutProxy(t, p.amqp)
	p.mesh = startMesh(t, proxy.url)
	p.client = p.mesh.Connect()
	p.mesh.PublishNumbers(p.client, client.Queue("e", "r"), messages)
	slow := p.work("e", "r", client.Concurrency(messages))
	for range messages {
		harness.Receive(t, "a delivery", slow)
	}
	harness.WorkManually(t, p.mesh.Connect(), "e", "r", client.Concurrency(10*messages))
	harness.Await(t, "a second consumer for the idle worker", func() (isStarted bool) {
		proxy.eachConsuming(func(_ *tappedConn, _ uint16, c *tappedChannel) { isStarted = isStarted || c.consumers > 1 })
		return isStarted
	})
	proxy.expire(t)
	p.mesh.Process().AwaitOutput(regexp.MustCompile("exceeded RabbitMQ's consumer_timeout"))
	p.mesh.Kill()
	p.awaitDepth(queue, messages)
}

// The reader of a dead-letter queue deletes a dead letter that it receives twice.
func TestRelease43_ConsumerTimeoutKeepsDeadLetters(t *testing.T) {
	t.Parallel()
	const letters = 40
	server := live.SharedRabbitMQ(t)
	p := &fixture{T: t, server: server, amqp: server.VirtualHost(t)}
	proxy := newTimeoutProxy(t, p.amqp)
	q := newProbedQueue(t, &fixture{T: t, server: server, amqp: proxy.url}, nil)
	if err := q.handle.DeclareDLQ(t.Context()); err != nil {
		t.Fatal(err)
	}
	for range letters {
		w := &driver.Outgoing{Kind: driver.KindDeadLetter, Message: &message.Message{ID: uuid.New()}}
		if err := harness.Receive(t, "the result of a dead letter", q.send(w)); err != nil {
			t.Fatal(err)
		}
	}
	expire := sync.OnceFunc(func() {
		proxy.expire(t)
		p.awaitDepth("queue:e:r.dlq", letters)
	})
	_, err := q.driver.VisitDeadLetters(t.Context(), "/queue/e/r", driver.Visit{Decide: func(*driver.StoredMessage) driver.Action {
		expire()
		return driver.Keep
	}})
	if err == nil {
		t.Error("got no error from a visit whose dead letters were requeued")
	}
	p.awaitDepth("queue:e:r.dlq", letters)
}

// RabbitMQ 4.3 orders a quorum queue by the priority property, which it reads as 4 if it is absent.
func TestRelease43_PrioritiesDoNotReorderGroup(t *testing.T) {
	t.Parallel()
	p := startOn(t, live.SharedRabbitMQ(t))
	var published []string
	for _, opts := range [][]client.PublishOption{{client.Priority(1)}, nil, {client.Priority(2)}, nil, {client.Priority(9)}} {
		published = append(published, p.publish("e", "r", "x", append(opts, client.MessageGroup("g"))...))
	}
	stored, ch := make([]amqp.Delivery, len(published)), p.channel()
	for i := range stored {
		var err error
		if stored[i], _, err = ch.Get("queue:e:r", false); err != nil {
			t.Fatal(err)
		}
	}
	slices.SortStableFunc(stored, func(a, b amqp.Delivery) int { return cmp.Compare(cmp.Or(b.Priority, 4), cmp.Or(a.Priority, 4)) })
	for i, d := range stored {
		if d.MessageId != published[i] {
			t.Errorf("delivery %d: got %s with priority %d, want %s", i+1, d.MessageId, d.Priority, published[i])
		}
	}
}
