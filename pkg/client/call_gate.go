package client

import (
	"bytes"
	"context"
	"errors"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// maxHold ends the effect of a stop notice that no reconnect follows.
const maxHold = 5 * time.Second

// errHeld reports that a callGate has not sent a message.
var errHeld = errors.New("the node is stopping")

// callGate carries function calls across the restart of a node. A call that is lost with its connection cannot be
// repeated, so from a node's stop notice until the reconnect, the gate holds back calls and replies. It is safe for
// concurrent use.
type callGate struct {
	c       *Client
	passing *gate
	watched sync.Once
	replies sync.WaitGroup // at most one for each call that the client has received before a reconnect

	mu     sync.RWMutex       // read-locked during a send, so that none follows the confirmation of a notice
	notice *nats.Subscription // nil while the gate is shut
	expiry *time.Timer
}

// watch subscribes to stop notices. It must precede the client's first call or function.
func (g *callGate) watch() { g.watched.Do(g.open) }

func (g *callGate) open() {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.expiry != nil {
		g.expiry.Stop()
	}
	// An external NATS may permit only the inbox prefix that the program has set, and sends no notices.
	subject := clientwire.StopSubject(g.c.user)
	if root, _, _ := strings.Cut(subject, "."); g.notice == nil && strings.HasPrefix(g.c.nc.NewInbox(), root+".") {
		g.notice, _ = g.c.nc.Subscribe(subject, g.onNotice) // fails only if the connection is closed
	}
	g.passing.open()
}

func (g *callGate) onNotice(m *nats.Msg) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if m.Sub == g.notice {
		g.passing.shut()
		g.notice, g.expiry = nil, time.AfterFunc(maxHold, g.open)
		_ = m.Sub.Unsubscribe() // fails only if the connection is closed
	}
}

func (g *callGate) onReconnect() {
	g.mu.RLock()
	isHolding := g.expiry != nil && g.notice == nil
	g.mu.RUnlock()
	if isHolding {
		g.open()
	}
}

// close waits for the held replies, which are abandoned when the client's lifetime ends.
func (g *callGate) close() {
	g.mu.Lock()
	if g.expiry != nil {
		g.expiry.Stop()
	}
	g.mu.Unlock()
	g.replies.Wait()
}

// publish sends msg, or returns errHeld.
func (g *callGate) publish(msg *nats.Msg) error {
	g.mu.RLock()
	defer g.mu.RUnlock()
	if !g.passing.isOpen.Load() {
		return errHeld
	}
	return g.c.nc.PublishMsg(msg)
}

// wait blocks until the gate is open and the client is connected. If it fails, nothing was sent.
func (g *callGate) wait(ctx context.Context) error {
	if !g.passing.isOpen.Load() {
		select {
		case <-g.passing.opening():
		case <-g.c.Done():
			return g.c.Err()
		case <-ctx.Done():
			if errors.Is(ctx.Err(), context.Canceled) {
				return ctx.Err()
			}
			return protocol.Errorf(protocol.CodeUnavailable, "the mesh at %s is stopping; nothing was sent (call again after its restart)", g.c.address)
		}
	}
	return g.c.waitConnected(ctx)
}

// mayBeRestarting reports whether a restart may explain why a subject has no subscriber. Clients reconnect one by one.
func (g *callGate) mayBeRestarting() bool {
	return !g.passing.isOpen.Load() || g.c.restart.hasJustReconnected()
}

// call calls send once the gate is open. It calls send again only if a restart has kept the call from every worker.
// ctx must have a deadline.
func (g *callGate) call(ctx context.Context, send func() (*nats.Msg, error)) (*nats.Msg, error) {
	g.watch()
	deadline, _ := ctx.Deadline()
	for {
		if err := g.wait(ctx); err != nil {
			return nil, err
		}
		reply, err := send()
		if errors.Is(err, errHeld) {
			continue
		}
		if !errors.Is(err, nats.ErrNoResponders) || !g.mayBeRestarting() || time.Until(deadline) < 2*repeatDelay {
			return reply, err
		}
		waitFor(ctx, nil, repeatDelay)
		if errors.Is(ctx.Err(), context.DeadlineExceeded) {
			return nil, err
		}
	}
}

// reply sends the reply to a call. If the call spans a restart, it does so in the background, once the caller has
// reconnected too.
func (g *callGate) reply(call *functionCall, msg *nats.Msg) {
	if msg.Subject = call.msg.Reply; msg.Subject == "" {
		return
	}
	if call.connection == g.c.session.connection() && !isInterruption(g.publish(msg)) {
		return
	}
	deadline := call.deadline
	if deadline.IsZero() {
		deadline = time.Now().Add(g.c.failoverTimeout())
	}
	msg.Data = bytes.Clone(msg.Data) // the handler may reuse its output
	g.mu.RLock()
	defer g.mu.RUnlock()
	if g.c.Err() == nil {
		g.replies.Go(func() { g.replyLate(deadline, msg) })
	}
}

// replyLate repeats a reply until NATS has passed it to its caller, which ignores any further copy.
func (g *callGate) replyLate(deadline time.Time, msg *nats.Msg) {
	ctx, cancel := context.WithDeadline(g.c.lifetime, deadline)
	defer cancel()
	for ctx.Err() == nil && g.wait(ctx) == nil {
		if hasCaller, err := g.publishConfirmed(ctx, msg); !isInterruption(err) && (err != nil || hasCaller || !g.mayBeRestarting()) {
			return
		}
		waitFor(ctx, nil, repeatDelay)
	}
}

// publishConfirmed sends msg and reports whether it had a subscriber. If not, NATS sends "no responders" before it
// completes the flush.
func (g *callGate) publishConfirmed(ctx context.Context, msg *nats.Msg) (bool, error) {
	nc, refusals := g.c.nc, make(chan *nats.Msg, 1)
	msg.Reply = nc.NewInbox()
	sub, err := nc.ChanSubscribe(msg.Reply, refusals)
	if err != nil {
		return false, err
	}
	defer sub.Unsubscribe() //nolint:errcheck // fails only if the connection is closed
	connection := g.c.session.connection()
	if err := g.publish(msg); err != nil {
		return false, err
	}
	if nc.FlushWithContext(ctx) != nil || connection != g.c.session.connection() {
		return false, errReconnected
	}
	return len(refusals) == 0, nil
}

// isInterruption reports whether a send that has returned err can succeed after a reconnect.
func isInterruption(err error) bool {
	return errors.Is(err, errHeld) || errors.Is(err, errReconnected) || errors.Is(err, nats.ErrReconnectBufExceeded)
}
