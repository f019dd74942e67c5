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

// stompProducer pipelines sends and their receipts on one connection. The STOMP library cannot,
// because it holds a lock until each receipt arrives.
type stompProducer struct {
	nc      net.Conn
	frames  chan *frame.Frame
	running sync.WaitGroup
}

// dialProducer connects to the broker. It calls confirmed for each receipt and failed when the
// connection ends, including after close.
func dialProducer(ctx context.Context, at string, confirmed func(receipt string), failed func(error)) (*stompProducer, error) {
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

func (p *stompProducer) send(destination, receipt string, payload []byte) {
	f := frame.New(frame.SEND, frame.Destination, destination, "persistent", "true", frame.Receipt, receipt, frame.ContentLength, strconv.Itoa(len(payload)))
	f.Body = payload
	p.frames <- f
}

// write sends queued frames and flushes whenever the queue is empty.
func (p *stompProducer) write() error {
	socket := bufio.NewWriterSize(p.nc, stompBuffer)
	out := frame.NewWriter(struct{ io.Writer }{socket}) // hide the bufio.Writer, which the frame writer would flush after each frame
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

func (p *stompProducer) read(confirmed func(receipt string)) error {
	for in := frame.NewReaderSize(p.nc, stompBuffer); ; {
		switch f, err := in.Read(); {
		case err != nil:
			return err
		case f == nil: // heartbeat
		case f.Command == frame.RECEIPT:
			confirmed(f.Header.Get(frame.ReceiptId))
		case f.Command == frame.ERROR:
			return fmt.Errorf("broker error: %s", f.Header.Get(frame.Message))
		}
	}
}

func (p *stompProducer) close() error {
	defer p.running.Wait()
	close(p.frames)
	return p.nc.Close()
}
