//go:build !no_redis

package redis

import (
	"context"
	"errors"
	"maps"
	"net"
	"sync"
	"sync/atomic"
	"time"

	client "github.com/redis/go-redis/v9"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

const (
	pingAfter      = 2 * time.Second // idle time before the connection is pinged
	reconnectDelay = 200 * time.Millisecond
	// deniedRetryInterval is how often the subscriptions that Redis has denied are requested again.
	deniedRetryInterval = 2 * time.Second
)

var errAddressChanged = errors.New("the driver switched to another address")

// hub receives the subscribed channels of all shards on one connection.
type hub struct {
	b    *Broker
	wake chan struct{}
	// received is true once Redis has sent anything on the current connection.
	received atomic.Bool

	mu     sync.Mutex
	wanted map[string]*subscription // by channel
	// requested lists the channels of the unanswered SUBSCRIBE commands in order, because a denial names no channel.
	requested []string
}

// subscription is a shard's subscription to a channel.
type subscription struct {
	conn    *shardConn
	receive func(driver.Delivery)

	confirmed bool     // on the current connection
	denied    bool     // and not requested again yet
	waiters   []func() // called on confirmation or denial
}

func newHub(b *Broker) *hub {
	return &hub{b: b, wake: make(chan struct{}, 1), wanted: make(map[string]*subscription)}
}

// subscribe subscribes a shard to a channel and calls done once Redis confirms or denies it.
func (h *hub) subscribe(s *shardConn, channel string, receive func(driver.Delivery), done func()) {
	h.mu.Lock()
	sub := h.wanted[channel]
	if sub == nil {
		sub = &subscription{}
		h.wanted[channel] = sub
	}
	sub.conn, sub.receive = s, receive
	if sub.confirmed {
		h.mu.Unlock()
		done()
		return
	}
	sub.waiters = append(sub.waiters, done)
	h.mu.Unlock()
	h.notify()
}

// unsubscribe ends a shard's subscription and releases its waiters. It does nothing if another
// shard has taken over the topic.
func (h *hub) unsubscribe(s *shardConn, channel string) {
	h.mu.Lock()
	sub := h.wanted[channel]
	if sub == nil || sub.conn != s {
		h.mu.Unlock()
		return
	}
	delete(h.wanted, channel)
	waiting := sub.waiters
	sub.waiters = nil
	h.b.SetWarnings(h.b.Log, channel)
	h.mu.Unlock()
	h.notify()
	for _, f := range waiting {
		f()
	}
}

func (h *hub) notify() { driverutil.Signal(h.wake) }

// run receives messages, reconnecting as needed, until the broker is closed.
func (h *hub) run() {
	for h.awaitWanted() {
		err := h.session()
		switch {
		case h.b.Ctx.Err() != nil:
			return
		case err != nil && h.received.Load(): // log once, not for every reconnect attempt
			h.b.Log.Warn("subscriber connection lost; reconnecting, and messages published meanwhile are lost", "address", h.b.Address, "error", err)
		}
		driverutil.Sleep(h.b.Ctx, reconnectDelay)
	}
}

// awaitWanted blocks until there is a subscription. It returns false if the broker is closed.
func (h *hub) awaitWanted() bool {
	for {
		h.mu.Lock()
		n := len(h.wanted)
		h.mu.Unlock()
		if n > 0 {
			return h.b.Ctx.Err() == nil
		}
		select {
		case <-h.wake:
		case <-h.b.Ctx.Done():
			return false
		}
	}
}

// session receives on one connection and keeps its subscriptions in sync with h.wanted.
func (h *hub) session() error {
	h.received.Store(false)
	h.mu.Lock()
	for _, sub := range h.wanted {
		sub.confirmed = false
	}
	h.requested = nil
	h.mu.Unlock()
	ctx, cancel := context.WithCancel(h.b.Ctx)
	defer cancel()
	server := h.b.client()
	conn := server.Subscribe(ctx)
	ended := make(chan error, 1)
	var receiving sync.WaitGroup
	defer func() {
		if err := conn.Close(); err != nil {
			h.b.Log.Debug("failed to close connection", "error", err)
		}
		receiving.Wait()
	}()
	subscribed, err := h.adjust(ctx, conn, nil)
	receiving.Go(func() { ended <- h.receive(ctx, conn) })
	retry := time.NewTicker(deniedRetryInterval)
	defer retry.Stop()
	for err == nil {
		select {
		case <-retry.C:
			subscribed, err = h.adjust(ctx, conn, subscribed)
		case <-h.wake:
			if h.b.client() != server {
				return errAddressChanged
			}
			subscribed, err = h.adjust(ctx, conn, subscribed)
		case err = <-ended:
		case <-ctx.Done():
			return nil
		}
	}
	return err
}

// adjust subscribes to the channels that were denied or added since before, and unsubscribes from those removed.
func (h *hub) adjust(ctx context.Context, conn *client.PubSub, before map[string]*subscription) (map[string]*subscription, error) {
	h.mu.Lock()
	now := maps.Clone(h.wanted)
	var added, removed []string
	for channel, sub := range now {
		if before[channel] != sub || sub.denied { // a replaced subscription needs a new confirmation
			added, sub.denied = append(added, channel), false
		}
	}
	h.requested = append(h.requested, added...)
	h.mu.Unlock()
	for channel := range before {
		if now[channel] == nil {
			removed = append(removed, channel)
		}
	}
	for _, channel := range added { // Redis denies a whole command if it denies one of its channels
		if err := conn.Subscribe(ctx, channel); err != nil {
			return before, err
		}
	}
	if len(removed) > 0 {
		if err := conn.Unsubscribe(ctx, removed...); err != nil {
			return before, err
		}
	}
	return now, nil
}

// receive dispatches messages until the connection is lost or a ping times out.
func (h *hub) receive(ctx context.Context, conn *client.PubSub) error {
	for pinged := false; ; {
		got, err := conn.ReceiveTimeout(ctx, pingAfter)
		netErr, isNet := errors.AsType[net.Error](err)
		switch {
		case err == nil:
			pinged = false
			h.received.Store(true)
			h.dispatch(got)
			continue
		case isDenied(err) && h.answer(err):
			continue
		case !isNet || !netErr.Timeout() || pinged:
			return err
		}
		pinged = true
		if err := conn.Ping(ctx); err != nil {
			return err
		}
	}
}

func (h *hub) dispatch(got any) {
	switch m := got.(type) {
	case *client.Message:
		if receive := h.receiver(m.Channel); receive != nil {
			receive(decode(m.Payload))
		}
	case *client.Subscription:
		if m.Kind == "subscribe" {
			h.answer(nil)
		}
	}
}

// receiver returns the function that receives a channel's messages, or nil.
func (h *hub) receiver(channel string) func(driver.Delivery) {
	h.mu.Lock()
	defer h.mu.Unlock()
	sub := h.wanted[channel]
	if sub == nil {
		return nil
	}
	return sub.receive
}

// answer records the reply to the oldest unanswered SUBSCRIBE command, which is nil or a denial, and notifies the
// subscription's waiters. It returns false if there is no such command.
func (h *hub) answer(denial error) bool {
	h.mu.Lock()
	if len(h.requested) == 0 {
		h.mu.Unlock()
		return false
	}
	channel := h.requested[0]
	h.requested = h.requested[1:]
	var waiting []func()
	if sub := h.wanted[channel]; sub != nil {
		sub.confirmed, sub.denied = denial == nil, denial != nil
		waiting, sub.waiters = sub.waiters, nil
		var warnings []string
		if sub.denied {
			warnings = []string{protocol.AsError(h.b.channelError(channel, denial)).Message + ", because its subscribers receive nothing"}
		}
		h.b.SetWarnings(h.b.Log, channel, warnings...)
	}
	h.mu.Unlock()
	for _, f := range waiting {
		f()
	}
	return true
}
