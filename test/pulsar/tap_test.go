//go:build integration

package pulsar_test

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"maps"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/waybill-mq/waybill/services/router/broker/brokertest/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// What is said in Pulsar's own protocol, by its numbers.
const (
	subscribes  = 4
	sends       = 6
	receipt     = 7
	delivers    = 9
	settles     = 10
	closes      = 16 // a consumer
	wantsAgain  = 20
	bytesOfSize = 4
)

// said is a frame of that protocol.
type said struct {
	what     int
	by       uint64 // the producer's or consumer's number in its connection
	sequence uint64 // of a message that is sent, and of its receipt
	topic    string // that is subscribed to
	messages []string
	frame    []byte // without the size that goes before
}

// carries says whether the message in it has a property.
func (s *said) carries(property, value string) bool {
	text := protowire.AppendTag(nil, 1, protowire.BytesType)
	text = protowire.AppendString(text, property)
	text = protowire.AppendTag(text, 2, protowire.BytesType)
	return bytes.Contains(s.frame, protowire.AppendString(text, value))
}

// fields are those of a message of protocol buffers, numbers and the rest.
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

func hear(frame []byte) *said {
	s := &said{frame: frame}
	size := min(int(binary.BigEndian.Uint32(frame)), len(frame)-bytesOfSize)
	numbers, rest := fields(frame[bytesOfSize : bytesOfSize+size])
	s.what = int(numbers[1])
	command := rest[protowire.Number(s.what)]
	if len(command) == 0 {
		return s
	}
	numbers, rest = fields(command[0])
	s.by, s.sequence = numbers[1], numbers[2]
	ids := rest[3]
	switch s.what {
	case subscribes:
		s.by, s.topic = numbers[4], string(rest[1][0])
		return s
	case delivers:
		ids = rest[2]
	case settles:
	default:
		return s
	}
	for _, id := range ids {
		at, _ := fields(id)
		s.messages = append(s.messages, fmt.Sprint(s.by, ":", at[1], ":", at[2]))
	}
	return s
}

// wire reads and writes it.
var wire = harness.Wire[*said]{
	Reader: func(from io.Reader) func() (*said, error) {
		return func() (*said, error) {
			var size [bytesOfSize]byte
			if _, err := io.ReadFull(from, size[:]); err != nil {
				return nil, err
			}
			frame := make([]byte, max(bytesOfSize, binary.BigEndian.Uint32(size[:])))
			if _, err := io.ReadFull(from, frame); err != nil {
				return nil, err
			}
			return hear(frame), nil
		}
	},
	Writer: func(to io.Writer) func(*said) error {
		return func(s *said) error {
			_, err := to.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(s.frame))), s.frame...))
			return err
		}
	},
}

// call is one connection.
type call struct {
	topics map[uint64]string // of its consumers
	open   map[string]bool   // deliveries that may be settled
	stale  []string          // what this connection should not have settled
}

// Hear implements harness.Ear.
func (c *call) Hear(s *said) {
	switch s.what {
	case subscribes:
		c.topics[s.by] = s.topic
	case delivers:
		for _, id := range s.messages {
			c.open[id] = true
		}
	case settles:
		for _, id := range s.messages {
			if !c.open[id] {
				c.stale = append(c.stale, c.topics[s.by]+" "+id)
			}
			delete(c.open, id)
		}
	case closes:
		c.forget(s.by)
	}
}

// Stale implements harness.Ear.
func (c *call) Stale() []string { return c.stale }

// forget has nothing that a consumer was given be settled any more.
func (c *call) forget(consumer uint64) {
	maps.DeleteFunc(c.open, func(id string, _ bool) bool { return strings.HasPrefix(id, fmt.Sprint(consumer, ":")) })
}

// wiretap hears what is said between a mesh and Pulsar.
type wiretap struct {
	*harness.Wiretap[*said, *call]
}

func newTap(t *testing.T, server *live.Pulsar) *wiretap {
	t.Helper()
	return &wiretap{harness.NewWiretap(t, server.Address(), wire, func() *call {
		return &call{topics: map[uint64]string{}, open: map[string]bool{}}
	})}
}

// url is that of the broker through the tap. A standalone has its clients come
// for everything to where they came first.
func (p *wiretap) url() string { return "pulsar://" + p.Address() }

// reissue has the broker take back what it has delivered of a topic, and deliver it
// again to the same consumer. Until it does nothing of it may be settled.
func (p *wiretap) reissue(t *testing.T, topic string) {
	t.Helper()
	c, consumer := p.consumer(topic)
	if c == nil {
		t.Fatalf("nobody consumes %s", topic)
	}
	again := protowire.AppendVarint(protowire.AppendTag(nil, 1, protowire.VarintType), consumer)
	command := protowire.AppendVarint(protowire.AppendTag(nil, 1, protowire.VarintType), wantsAgain)
	command = protowire.AppendBytes(protowire.AppendTag(command, wantsAgain, protowire.BytesType), again)
	if err := c.Send(&said{frame: append(binary.BigEndian.AppendUint32(nil, uint32(len(command))), command...)}); err != nil {
		t.Fatal(err)
	}
}

// consumer is the newest of a topic.
func (p *wiretap) consumer(topic string) (at *harness.Call[*said, *call], number uint64) {
	p.Calls(func(all []*harness.Call[*said, *call]) {
		for _, c := range all {
			for n, of := range c.Ear.topics {
				if of == topic && (at != c || n > number) {
					at, number = c, n
				}
			}
		}
		if at != nil {
			at.Ear.forget(number)
		}
	})
	return at, number
}

// hold keeps the frames back that it is said of; nil: none.
func (p *wiretap) hold(which func(*said) bool) {
	if which == nil {
		p.Hold(nil)
		return
	}
	p.Hold(func(_ *harness.Call[*said, *call], s *said) bool { return which(s) })
}
