package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/url"
	"strconv"
	"sync"

	"github.com/go-stomp/stomp/v3/frame"
)

// stompProducer has a window of receipts under way on one connection. The library's own
// holds a lock until a receipt has come, however many goroutines send.
type stompProducer struct {
	nc      net.Conn
	frames  chan *frame.Frame
	running sync.WaitGroup
}

// dialProducer connects. confirmed is called for each receipt, and failed with why the
// connection has ended, also if it was closed.
func dialProducer(ctx context.Context, at string, confirmed func(), failed func(error)) (*stompProducer, error) {
	u, err := url.Parse(at)
	if err != nil {
		return nil, err
	}
	nc, err := new(net.Dialer).DialContext(ctx, "tcp", u.Host)
	if err != nil {
		return nil, err
	}
	p := &stompProducer{nc: nc, frames: make(chan *frame.Frame, window+1)}
	password, _ := u.User.Password()
	p.frames <- frame.New(frame.CONNECT, frame.AcceptVersion, "1.2", frame.Host, u.Hostname(), frame.Login, u.User.Username(), frame.Passcode, password)
	p.running.Go(func() { failed(p.write()) })
	p.running.Go(func() { failed(p.read(confirmed)) })
	return p, nil
}

func (p *stompProducer) send(destination string, payload []byte) {
	f := frame.New(frame.SEND, frame.Destination, destination, "persistent", "true", frame.Receipt, "sent", frame.ContentLength, strconv.Itoa(len(payload)))
	f.Body = payload
	p.frames <- f
}

// write writes together what waits.
func (p *stompProducer) write() error {
	socket := bufio.NewWriterSize(p.nc, stompBuffer)
	out := frame.NewWriter(struct{ io.Writer }{socket}) // which would flush it after each frame, if it knew it for a buffer
	for f := range p.frames {
		err := out.Write(f)
		if len(p.frames) == 0 {
			err = errors.Join(err, socket.Flush())
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (p *stompProducer) read(confirmed func()) error {
	for in := frame.NewReaderSize(p.nc, stompBuffer); ; {
		switch f, err := in.Read(); {
		case err != nil:
			return err
		case f == nil: // a heart-beat
		case f.Command == frame.RECEIPT:
			confirmed()
		case f.Command == frame.ERROR:
			return fmt.Errorf("the broker says: %s", f.Header.Get(frame.Message))
		}
	}
}

func (p *stompProducer) close() error {
	defer p.running.Wait()
	close(p.frames)
	return p.nc.Close()
}
