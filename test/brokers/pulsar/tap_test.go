//go:build integration

package pulsar_test

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"maps"
	"strconv"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// Command types and framing constants of the Pulsar binary protocol.
const (
	cmdSubscribe     = 4
	cmdSend          = 6
	cmdSendReceipt   = 7
	cmdMessage       = 9
	cmdAck           = 10
	cmdCloseConsumer = 16
	cmdRedeliver     = 20
	sizeFieldLen     = 4
)

// wireFrame is a partially decoded Pulsar frame.
type wireFrame struct {
	kind     int
	clientID uint64 // producer or consumer id within the connection
	sequence uint64 // sequence id of a send or its receipt
	topic    string // topic of a subscribe command
	messages []string
	frame    []byte // raw frame without the size prefix
}

// hasProperty reports whether the frame's message has the given property.
func (s *wireFrame) hasProperty(property, value string) bool {
	text := protowire.AppendTag(nil, 1, protowire.BytesType)
	text = protowire.AppendString(text, property)
	text = protowire.AppendTag(text, 2, protowire.BytesType)
	return bytes.Contains(s.frame, protowire.AppendString(text, value))
}

// fields decodes a protobuf message into its varint and length-delimited fields.
func fields(b []byte) (numbers map[protowire.Number]uint64, rest map[protowire.Number][][]byte) {
	numbers, rest = map[protowire.Number]uint64{}, map[protowire.Number][][]byte{}
	for len(b) > 0 {
		number, kind, n := protowire.ConsumeTag(b)
		if n < 0 {
			return numbers, rest
		}
		b = b[n:]
		switch kind {
		case protowire.VarintType:
			numbers[number], n = protowire.ConsumeVarint(b)
		case protowire.BytesType:
			var value []byte
			value, n = protowire.ConsumeBytes(b)
			rest[number] = append(rest[number], value)
		default:
			n = protowire.ConsumeFieldValue(number, kind, b)
		}
		if n < 0 {
			return numbers, rest
		}
		b = b[n:]
	}
	return numbers, rest
}

func parseFrame(frame []byte) *wireFrame {
	s := &wireFrame{frame: frame}
	size := min(int(binary.BigEndian.Uint32(frame)), len(frame)-sizeFieldLen)
	numbers, rest := fields(frame[sizeFieldLen : sizeFieldLen+size])
	s.kind = int(numbers[1])
	command := rest[protowire.Number(s.kind)]
	if len(command) == 0 {
		return s
	}
	numbers, rest = fields(command[0])
	s.clientID, s.sequence = numbers[1], numbers[2]
	ids := rest[3]
	switch s.kind {
	case cmdSubscribe:
		s.clientID, s.topic = numbers[4], string(rest[1][0])
		return s
	case cmdMessage:
		ids = rest[2]
	case cmdAck:
	default:
		return s
	}
	for _, id := range ids {
		at, _ := fields(id)
		s.messages = append(s.messages, fmt.Sprint(s.clientID, ":", at[1], ":", at[2]))
	}
	return s
}

// frameCodec reads and writes Pulsar frames.
var frameCodec = harness.Codec[*wireFrame]{
	Reader: func(from io.Reader) func() (*wireFrame, error) {
		return func() (*wireFrame, error) {
			var size [sizeFieldLen]byte
			if _, err := io.ReadFull(from, size[:]); err != nil {
				return nil, err
			}
			frame := make([]byte, max(sizeFieldLen, binary.BigEndian.Uint32(size[:])))
			if _, err := io.ReadFull(from, frame); err != nil {
				return nil, err
			}
			return parseFrame(frame), nil
		}
	},
	Writer: func(to io.Writer) func(*wireFrame) error {
		return func(s *wireFrame) error {
			_, err := to.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(s.frame))), s.frame...))
			return err
		}
	},
}

// tappedConn is the state of one connection through the wiretap.
type tappedConn struct {
	topics map[uint64]string // by consumer id
	open   map[string]bool   // deliveries that may be acknowledged
	stale  []string          // invalid acknowledgments
}

// OnFrame tracks each consumer's unacknowledged deliveries and records acknowledgments that match
// none.
func (c *tappedConn) OnFrame(s *wireFrame) {
	switch s.kind {
	case cmdSubscribe:
		c.topics[s.clientID] = s.topic
	case cmdMessage:
		for _, id := range s.messages {
			c.open[id] = true
		}
	case cmdAck:
		for _, id := range s.messages {
			if !c.open[id] {
				c.stale = append(c.stale, c.topics[s.clientID]+" "+id)
			}
			delete(c.open, id)
		}
	case cmdCloseConsumer:
		c.invalidate(s.clientID)
	}
}

// Violations describes the acknowledgments that matched no unacknowledged delivery.
func (c *tappedConn) Violations() []string { return c.stale }

// invalidate marks a consumer's unacknowledged deliveries as stale, so that acknowledging one
// counts as a violation.
func (c *tappedConn) invalidate(consumer uint64) {
	maps.DeleteFunc(c.open, func(id string, _ bool) bool { return strings.HasPrefix(id, fmt.Sprint(consumer, ":")) })
}

// wiretap inspects the frames between a mesh and Pulsar.
type wiretap struct {
	*harness.Wiretap[*wireFrame, *tappedConn]
}

func newTap(t *testing.T, server *live.Pulsar) *wiretap {
	t.Helper()
	return &wiretap{harness.NewWiretap(t, server.Address(), frameCodec, func() *tappedConn {
		return &tappedConn{topics: map[uint64]string{}, open: map[string]bool{}}
	})}
}

// url returns the broker URL that leads through the wiretap. A standalone broker does not redirect
// clients, so all traffic uses this address.
func (p *wiretap) url() string { return "pulsar://" + p.Address() }

// forceRedelivery makes the broker redeliver a topic's unacknowledged messages to the same
// consumer. Until then, acknowledgments for them are stale.
func (p *wiretap) forceRedelivery(t *testing.T, topic string) {
	t.Helper()
	c, consumer := p.consumer(topic)
	if c == nil {
		t.Fatalf("no consumer on %s", topic)
	}
	again := protowire.AppendVarint(protowire.AppendTag(nil, 1, protowire.VarintType), consumer)
	command := protowire.AppendVarint(protowire.AppendTag(nil, 1, protowire.VarintType), cmdRedeliver)
	command = protowire.AppendBytes(protowire.AppendTag(command, cmdRedeliver, protowire.BytesType), again)
	if err := c.Send(&wireFrame{frame: append(binary.BigEndian.AppendUint32(nil, uint32(len(command))), command...)}); err != nil {
		t.Fatal(err)
	}
}

// consumer returns the newest consumer of a topic and marks its open deliveries as stale.
func (p *wiretap) consumer(topic string) (at *harness.TappedConn[*wireFrame, *tappedConn], number uint64) {
	p.WithConns(func(all []*harness.TappedConn[*wireFrame, *tappedConn]) {
		for _, c := range all {
			for n, of := range c.Hook.topics {
				if of == topic && (at != c || n > number) {
					at, number = c, n
				}
			}
		}
		if at != nil {
			at.Hook.invalidate(number)
		}
	})
	return at, number
}

// awaitUnacknowledged waits until the consumers of a topic have n unacknowledged deliveries.
func (p *wiretap) awaitUnacknowledged(t *testing.T, topic string, n int) {
	t.Helper()
	harness.Await(t, fmt.Sprint(n, " unacknowledged deliveries of ", topic), func() bool {
		got := 0
		p.WithConns(func(all []*harness.TappedConn[*wireFrame, *tappedConn]) {
			for _, c := range all {
				for id := range c.Hook.open {
					consumer, _, _ := strings.Cut(id, ":")
					if number, err := strconv.ParseUint(consumer, 10, 64); err == nil && !c.Ended && c.Hook.topics[number] == topic {
						got++
					}
				}
			}
		})
		return got == n
	})
}

// hold withholds the frames that match the predicate. A nil predicate withholds none.
func (p *wiretap) hold(which func(*wireFrame) bool) {
	if which == nil {
		p.Drop(nil)
		return
	}
	p.Drop(func(_ *harness.TappedConn[*wireFrame, *tappedConn], s *wireFrame) bool { return which(s) })
}
