//go:build !no_rabbitmq

package rabbitmq

import (
	"encoding/binary"
	"errors"
	"io"
	"net"
	"syscall"
	"testing"
	"testing/synctest"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

// scriptedSocket answers each write with the next reply. When none is left, writes fail but reads still block.
type scriptedSocket struct {
	*io.PipeReader
	peer    *io.PipeWriter
	replies [][]byte
}

func (s *scriptedSocket) Write(b []byte) (int, error) {
	if len(s.replies) == 0 {
		return 0, &net.OpError{Op: "write", Err: syscall.EPIPE}
	}
	reply := s.replies[0]
	s.replies = s.replies[1:]
	_, err := s.peer.Write(reply)
	return len(b), err
}

// methodFrame encodes an AMQP 0-9-1 method frame.
func methodFrame(channel, class, method byte, arguments string) []byte {
	payload := append([]byte{0, class, 0, method}, arguments...)
	frame := binary.BigEndian.AppendUint32([]byte{1, 0, channel}, uint32(len(payload)))
	return append(append(frame, payload...), 0xCE)
}

func TestWriter_SocketErrorIsUnconfirmed(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const empty = "\x00\x00\x00\x00" // a table or long string
		socket := &scriptedSocket{replies: [][]byte{
			methodFrame(0, 10, 10, "\x00\x09"+empty+"\x00\x00\x00\x05PLAIN"+empty), // connection.start
			methodFrame(0, 10, 30, empty+empty),                                    // connection.tune
			nil,                                                                    // tune-ok has no reply
			methodFrame(0, 10, 41, "\x00"),                                         // connection.open-ok
			methodFrame(1, 20, 11, empty),                                          // channel.open-ok
			methodFrame(1, 85, 11, ""),                                             // confirm.select-ok
		}}
		socket.PipeReader, socket.peer = io.Pipe()
		conn, err := amqp.Open(socket, amqp.Config{SASL: []amqp.Authentication{&amqp.PlainAuth{}}})
		if err != nil {
			t.Fatal(err)
		}
		ch, err := conn.Channel()
		if err != nil {
			t.Fatal(err)
		}
		var got error
		w := newWriter(new(reconnector), nil)
		w.write(&outgoing{done: func(err error) { got = err }})
		ended := make(chan error)
		go func() { ended <- w.runChannel(t.Context(), ch) }()

		synctest.Wait() // the write has failed, and the channel is still open
		socket.peer.CloseWithError(io.ErrUnexpectedEOF)
		<-ended
		if !errors.Is(got, driver.ErrUnconfirmed) {
			t.Errorf("got %v, want ErrUnconfirmed", got)
		}
	})
}
