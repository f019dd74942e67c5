//go:build !no_artemis

package artemis

import (
	"bufio"
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"net/url"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/go-stomp/stomp/v3/frame"

	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

const (
	dialTimeout = 5 * time.Second
	// promisedHeartbeat is the heartbeat interval promised to the broker, which disconnects after
	// twice that. Heartbeats are sent every heartbeatInterval, so that a late one still arrives in
	// time.
	promisedHeartbeat = 4 * time.Second
	heartbeatInterval = time.Second
	// requestedHeartbeat is the heartbeat interval requested from the broker. A broker that sends
	// nothing for readTimeout is considered dead.
	requestedHeartbeat = 3 * time.Second
	readTimeout        = 9 * time.Second
	// receiptTimeout is how long the broker may take to confirm a frame.
	receiptTimeout = 30 * time.Second
)

var (
	errClosed      = errors.New("the connection was closed")
	errReadTimeout = fmt.Errorf("no data from the broker for %v", readTimeout)
	errReceipt     = fmt.Errorf("no receipt from the broker within %v", receiptTimeout)
)

// connection is a STOMP connection. It writes frames in order and, unlike the library's connection,
// does not wait for one receipt before writing the next frame.
type connection struct {
	nc      net.Conn
	in      *reader
	secret  string                                // begins every subscription and receipt ID; see reader.frameStarts
	server  string                                // the server header of the CONNECTED frame
	prelude func(destination string) *frame.Frame // see Broker.recreation
	running sync.WaitGroup
	done    chan struct{} // closed when the connection ends
	wake    chan struct{}

	mu           sync.Mutex
	err          error // the reason the connection ended
	disconnected bool  // DISCONNECT was sent, so no more frames may follow
	rejected     bool  // the connection ended because the broker refused a SEND frame
	waiting      []*outgoing
	pending      map[string]*outgoing // written frames, by receipt ID
	handlers     map[string]func(f *frame.Frame)
	last         uint64 // the last ID issued
}

// outgoing is a frame to be written. If done is set, it is called once, from any goroutine, with
// nil if the broker confirmed the frame.
type outgoing struct {
	frame *frame.Frame
	done  func(err error)
	at    time.Time
}

// dial connects to the first address that accepts the login. The caller must wait for
// connection.running after the connection ends.
func (b *Broker) dial(ctx context.Context, role string) (conn *connection, err error) {
	err = b.Endpoints.Try(ctx, func(ctx context.Context, at *url.URL) (err error) {
		conn, err = b.dialAddress(ctx, at, role)
		return err
	})
	return conn, err
}

func (b *Broker) dialAddress(ctx context.Context, at *url.URL, role string) (*connection, error) {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	nc, err := b.connect(ctx, at.Host)
	if err != nil {
		return nil, err
	}
	c := &connection{
		nc: nc, prelude: b.recreation, secret: rand.Text()[:10], done: make(chan struct{}), wake: make(chan struct{}, 1),
		pending: make(map[string]*outgoing), handlers: make(map[string]func(f *frame.Frame)),
	}
	c.in = newReader(deadlineReader{nc}, c.secret, c.requestReceipt)
	if err := c.handshake(ctx, connectFrame(at, role)); err != nil {
		return nil, errors.Join(err, nc.Close())
	}
	c.running.Go(c.read)
	c.running.Go(c.write)
	return c, nil
}

func (b *Broker) connect(ctx context.Context, address string) (net.Conn, error) {
	if b.Endpoints.IsTLS() {
		return b.TLS.DialContext(ctx, "tcp", address)
	}
	var d net.Dialer
	return d.DialContext(ctx, "tcp", address)
}

// stompVersion is not 1.2, because Artemis cleans up a lost STOMP 1.2 connection on two threads at once. That can
// strand a delivery until the broker restarts, or stall other connections for 10 s. See docs/design/broker-behavior.md#stomp-version.
const stompVersion = "1.1"

// connectFrame returns the encoded CONNECT frame for a URL. Without credentials, the broker can take the
// login from the client certificate. The library would escape the headers, which STOMP does not do in this frame.
func connectFrame(at *url.URL, role string) []byte {
	f := fmt.Appendf(nil, "CONNECT\naccept-version:%s\nhost:%s\nclient:waybill %s\nheart-beat:%d,%d\n",
		stompVersion, at.Hostname(), role, promisedHeartbeat.Milliseconds(), requestedHeartbeat.Milliseconds())
	if password, has := at.User.Password(); has || at.User.Username() != "" {
		oneLine := strings.NewReplacer("\n", `\n`) // a login with a line feed fails instead of adding a header
		f = fmt.Appendf(f, "login:%s\npasscode:%s\n", oneLine.Replace(at.User.Username()), oneLine.Replace(password))
	}
	return append(f, "\n\x00"...)
}

// handshake sends CONNECT and reads the reply.
func (c *connection) handshake(ctx context.Context, connect []byte) error {
	stop := context.AfterFunc(ctx, func() { c.nc.SetDeadline(time.Now()) }) //nolint:errcheck // best effort: it only interrupts the handshake
	defer stop()
	if _, err := c.nc.Write(connect); err != nil {
		return err
	}
	reply, err := c.in.Read()
	switch {
	case err != nil:
		return err
	case reply == nil:
		return frameError(reply)
	case reply.Command == frame.ERROR:
		return handshakeError{frameError(reply)}
	}
	c.server = reply.Header.Get(frame.Server)
	return nil
}

// handshakeError is the broker's rejection of a CONNECT frame.
type handshakeError struct{ error }

// frameError returns the error in an ERROR frame, without any quoted message content.
func frameError(f *frame.Frame) error {
	if f == nil {
		return errors.New("the broker does not speak STOMP")
	}
	if err := cmp.Or(parseClosed(f), parseFrameSize(f)); err != nil {
		return err
	}
	result, _, _ := strings.Cut(f.Header.Get(frame.Message), "CoreMessage[")
	result = cmp.Or(result, string(f.Body))
	const limit = 200
	if len(result) > limit {
		result = result[:limit] + "…"
	}
	return errors.New(strings.ToValidUTF8(result, "?"))
}

// nextID returns a subscription ID that is unique on this connection.
func (c *connection) nextID() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.nextIDLocked()
}

func (c *connection) nextIDLocked() string {
	c.last++
	return c.secret + strconv.FormatUint(c.last, 10)
}

// requestReceipt makes the broker send a frame. STOMP has no ping, so it begins and aborts an empty transaction.
func (c *connection) requestReceipt() {
	id := c.nextID()
	c.send(frame.New(frame.BEGIN, frame.Transaction, id), nil)
	c.send(frame.New(frame.ABORT, frame.Transaction, id), func(error) {})
}

// send queues a frame. If done is nil, no receipt is requested; otherwise done is called as
// described for outgoing.
func (c *connection) send(f *frame.Frame, done func(err error)) {
	c.mu.Lock()
	if err := c.endedLocked(); err != nil {
		c.mu.Unlock()
		if done != nil {
			done(fmt.Errorf("%w (%w)", driver.ErrNotWritten, err))
		}
		return
	}
	c.disconnected = f.Command == frame.DISCONNECT
	c.waiting = append(c.waiting, &outgoing{frame: f, done: done})
	c.mu.Unlock()
	driverutil.Signal(c.wake)
}

// do sends a frame and waits for its receipt.
func (c *connection) do(ctx context.Context, f *frame.Frame) error {
	result := make(chan error, 1)
	c.send(f, func(err error) { result <- err })
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// setHandler registers f for a subscription's messages. f runs on the reading goroutine. A nil f
// removes the handler.
func (c *connection) setHandler(subscription string, f func(f *frame.Frame)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if f == nil {
		delete(c.handlers, subscription)
		return
	}
	c.handlers[subscription] = f
}

func (c *connection) write() {
	out := bufio.NewWriterSize(c.nc, 64<<10)
	// The library flushes after each frame. Hiding the type of out keeps that from reaching the socket.
	frames := frame.NewWriter(struct{ io.Writer }{out})
	beat := time.NewTicker(heartbeatInterval)
	defer beat.Stop()
	for {
		var err error
		select {
		case <-c.wake:
			err = c.writeAll(frames)
		case <-beat.C:
			c.checkReceipts(time.Now())
			err = out.WriteByte('\n')
		case <-c.done:
			return
		}
		if err = cmp.Or(err, out.Flush()); err != nil {
			select { // the broker refuses a large frame before it has read it, and the reader must receive that ERROR
			case <-c.done:
			case <-time.After(heartbeatInterval):
				c.abort(err, "")
			}
			return
		}
	}
}

func (c *connection) writeAll(out *frame.Writer) error {
	for all := c.next(); len(all) > 0; all = c.next() {
		seen := make(map[string]bool)
		for _, o := range all {
			if err := c.writePrelude(out, o.frame, seen); err != nil {
				return err
			}
			if err := out.Write(o.frame); err != nil {
				return err
			}
		}
	}
	return nil
}

// writePrelude writes the frame that must precede f, if f is the first message of a batch for its destination. seen
// holds the batch's earlier destinations.
func (c *connection) writePrelude(out *frame.Writer, f *frame.Frame, seen map[string]bool) error {
	to := f.Header.Get(frame.Destination)
	if f.Command != frame.SEND || seen[to] {
		return nil
	}
	seen[to] = true
	if prelude := c.prelude(to); prelude != nil {
		return out.Write(prelude)
	}
	return nil
}

// next dequeues the frames to write. From this point the broker may have received them.
func (c *connection) next() []*outgoing {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err != nil {
		return nil
	}
	all := c.waiting
	c.waiting = nil
	now := time.Now()
	for _, o := range all {
		if o.done != nil {
			receipt := c.nextIDLocked()
			o.frame.Header.Set(frame.Receipt, receipt)
			o.at, c.pending[receipt] = now, o
		}
	}
	return all
}

// checkReceipts aborts the connection if a receipt is overdue.
func (c *connection) checkReceipts(now time.Time) {
	c.mu.Lock()
	overdue := false
	for _, o := range c.pending {
		overdue = overdue || now.Sub(o.at) > receiptTimeout
	}
	c.mu.Unlock()
	if overdue {
		c.abort(errReceipt, "")
	}
}

// deadlineReader fails when no byte arrives for readTimeout. The timeout is not per frame, because
// a large message on a slow link can take longer and blocks heartbeats.
type deadlineReader struct{ nc net.Conn }

func (w deadlineReader) Read(p []byte) (int, error) {
	if err := w.nc.SetReadDeadline(time.Now().Add(readTimeout)); err != nil {
		return 0, err
	}
	return w.nc.Read(p)
}

func (c *connection) read() {
	var lastCheck time.Time // check receipts here too, because the writer may be blocked
	var diskFull error      // a second ERROR frame follows this one and identifies the refused frame
	for {
		f, err := c.in.Read()
		if err != nil {
			if e, ok := errors.AsType[net.Error](err); ok && e.Timeout() {
				err = errReadTimeout
			}
			c.abort(cmp.Or(diskFull, err), "")
			return
		}
		if f == nil { // a heartbeat, or the line feed that Artemis sends after every frame
			if time.Since(lastCheck) >= heartbeatInterval {
				lastCheck = time.Now()
				c.checkReceipts(lastCheck)
			}
			continue
		}
		switch f.Command {
		case frame.MESSAGE:
			c.deliver(f)
		case frame.RECEIPT:
			c.handleReceipt(f.Header.Get(frame.ReceiptId))
		case frame.ERROR:
			err := frameError(f)
			if diskFull == nil && isDiskFull(err) && f.Header.Get(frame.ReceiptId) == "" {
				diskFull = err
				continue
			}
			c.abort(cmp.Or(diskFull, err), cmp.Or(f.Header.Get(frame.ReceiptId), c.oversized(err)))
			return
		}
	}
}

// oversized returns the receipt ID of the largest unconfirmed frame if err is a frameSizeError that applies to it, and
// "" otherwise.
func (c *connection) oversized(err error) (receipt string) {
	e, ok := errors.AsType[frameSizeError](err)
	if !ok {
		return ""
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	largest := e.limit
	for id, o := range c.pending {
		if size := frameSize(o.frame); size > largest {
			receipt, largest = id, size
		}
	}
	return receipt
}

func (c *connection) deliver(f *frame.Frame) {
	c.mu.Lock()
	handler := c.handlers[f.Header.Get(frame.Subscription)]
	c.mu.Unlock()
	if handler != nil { // otherwise the subscription has ended and the broker has requeued the message
		handler(f)
	}
}

func (c *connection) handleReceipt(receipt string) {
	c.mu.Lock()
	o := c.pending[receipt]
	delete(c.pending, receipt)
	c.mu.Unlock()
	if o != nil {
		o.done(nil)
	}
}

// abort ends the connection. refused is the receipt ID of the frame that the broker rejected, if
// any; that frame fails with driver.ErrRejected. Other written frames fail with
// driver.ErrUnconfirmed, and unwritten ones with driver.ErrNotWritten.
func (c *connection) abort(err error, refused string) {
	c.mu.Lock()
	if c.err != nil {
		c.mu.Unlock()
		return
	}
	c.err = err
	waiting, pending := c.waiting, c.pending
	c.waiting, c.pending = nil, nil
	c.rejected = pending[refused] != nil && pending[refused].frame.Command == frame.SEND
	c.mu.Unlock()
	close(c.done)
	c.nc.Close() //nolint:errcheck // the connection has already failed
	for receipt, o := range pending {
		if receipt == refused {
			o.done(fmt.Errorf("%w: %w", driver.ErrRejected, err))
			continue
		}
		o.done(fmt.Errorf("%w (%w)", driver.ErrUnconfirmed, err))
	}
	for _, o := range waiting {
		if o.done != nil {
			o.done(fmt.Errorf("%w (%w)", driver.ErrNotWritten, err))
		}
	}
}

// ended returns the reason no more frames can be sent, or nil.
func (c *connection) ended() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.endedLocked()
}

// wasRejected reports whether the connection ended because the broker refused a message.
func (c *connection) wasRejected() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.rejected
}

func (c *connection) endedLocked() error {
	if c.err == nil && c.disconnected {
		return errClosed
	}
	return c.err
}

// close sends DISCONNECT after all queued frames and waits for the connection to end.
func (c *connection) close() {
	ctx, cancel := context.WithTimeout(context.Background(), dialTimeout)
	defer cancel()
	c.do(ctx, frame.New(frame.DISCONNECT)) //nolint:errcheck // the connection is closed either way
	c.abort(errClosed, "")
	c.running.Wait()
}
