//go:build integration

package chaos_test

import (
	"bytes"
	"encoding/binary"
	"maps"
	"strings"
	"sync"
	"testing"

	"github.com/waybill-mq/waybill/test/harness"
)

// AMQP framing constants. A method is encoded as class<<16 | method.
const (
	channelOpen   = 20<<16 | 10
	basicPublish  = 60<<16 | 40
	basicAck      = 60<<16 | 80
	basicNack     = 60<<16 | 120
	frameHeader   = 7
	frameEnd      = 1
	methodFrame   = 1
	protocolBegin = "AMQP\x00\x00\x09\x01"
)

// amqpTap is a proxy between a mesh and RabbitMQ that tracks unconfirmed publishes. It
// distinguishes new messages from retry copies, which the mesh publishes for the next attempt of a
// failed message.
type amqpTap struct {
	*harness.Proxy

	mu    sync.Mutex
	conns map[*amqpConn]bool
	busy  chan struct{} // closed when a publish, a retry and an ack are all in progress
}

// amqpConn is the state of one proxied connection.
type amqpConn struct {
	tap      *amqpTap
	partial  [2][]byte // incomplete frame, per direction
	channels map[uint16]*channel
}

// channel tracks the unconfirmed publishes of an AMQP channel. The map value is true for a retry
// copy.
type channel struct {
	last        uint64
	unconfirmed map[uint64]bool
}

func newAMQPTap(t testing.TB, address string) *amqpTap {
	b := &amqpTap{conns: make(map[*amqpConn]bool)}
	b.Proxy = harness.NewTap(t, address, func() func(harness.Direction, []byte) {
		l := &amqpConn{tap: b, channels: make(map[uint16]*channel)}
		b.mu.Lock()
		defer b.mu.Unlock()
		b.conns[l] = true
		return l.onData
	})
	return b
}

// whenBusy returns a channel that is closed when the mesh acknowledges a message while both a
// publish and a retry copy are unconfirmed.
func (b *amqpTap) whenBusy() <-chan struct{} {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.busy = make(chan struct{})
	return b.busy
}

// reset discards the connection state after the broker was killed.
func (b *amqpTap) reset() {
	b.mu.Lock()
	defer b.mu.Unlock()
	clear(b.conns)
}

func (l *amqpConn) onData(way harness.Direction, data []byte) {
	l.tap.mu.Lock()
	defer l.tap.mu.Unlock()
	data = bytes.TrimPrefix(append(l.partial[way], data...), []byte(protocolBegin))
	for len(data) >= frameHeader {
		end := frameHeader + int(binary.BigEndian.Uint32(data[3:])) + frameEnd
		if len(data) < end {
			break
		}
		if data[0] == methodFrame {
			l.onMethod(way, binary.BigEndian.Uint16(data[1:]), data[frameHeader:end-frameEnd])
		}
		data = data[end:]
	}
	l.partial[way] = bytes.Clone(data)
}

func (l *amqpConn) onMethod(way harness.Direction, on uint16, method []byte) {
	ch := l.channels[on]
	if ch == nil {
		ch = &channel{unconfirmed: make(map[uint64]bool)}
		l.channels[on] = ch
	}
	switch kind := binary.BigEndian.Uint32(method); {
	case way == harness.ToMesh && kind == channelOpen:
		delete(l.channels, on)
	case way == harness.ToMesh && kind == basicPublish:
		ch.last++
		ch.unconfirmed[ch.last] = strings.Contains(string(method), ".retry.")
	case way == harness.ToMesh && kind == basicAck:
		l.tap.notifyIfBusy()
	case way == harness.FromMesh && (kind == basicAck || kind == basicNack):
		tag, multiple := binary.BigEndian.Uint64(method[4:]), method[12]&1 == 1
		maps.DeleteFunc(ch.unconfirmed, func(n uint64, _ bool) bool { return n == tag || multiple && n < tag })
	}
}

// notifyIfBusy closes b.busy if both a publish and a retry copy are unconfirmed. The caller holds
// mu.
func (b *amqpTap) notifyIfBusy() {
	published, retried := false, false
	for l := range b.conns {
		for _, ch := range l.channels {
			for _, retry := range ch.unconfirmed {
				published, retried = published || !retry, retried || retry
			}
		}
	}
	if b.busy != nil && published && retried {
		close(b.busy)
		b.busy = nil
	}
}
