//go:build !no_artemis

package artemis

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// Broker is the driver for an Artemis server.
type Broker struct {
	driverutil.Base

	management *managementClient
	jolokia    *jolokiaClient // nil without admin_url
	closing    closingConsumers
	binding    driverutil.KeyedMutex // serializes bindings to a topic
	requeuing  driverutil.KeyedMutex // keeps Depth from counting dead letters while they are requeued
	uncounted  uncounted
	limits     addressLimits
	sessions   driverutil.Map[*session] // the current session of each queue, whose state is part of its depth
	used       sync.Map                 // declared queues; the value is true for an exclusive one
	manual     sync.Map                 // set of the queues without auto-create-queues
	lastLoss   atomic.Int64             // time of the last lost connection, in Unix nanoseconds
	maxFrame   atomic.Int64             // the acceptor's frame limit in bytes, or 0 if the broker has refused no frame

	node string // the broker's node ID

	durability atomic.Pointer[string]

	// The prefixes that the broker's STOMP acceptor strips from destinations. They are empty if it
	// strips none.
	queuePrefix, topicPrefix string
}

var _ driver.Driver = (*Broker)(nil)

var urlSpec = driverutil.URLSpec{Key: "url", Default: "stomp://localhost:61613", Scheme: "stomp", Port: "61613", TLSScheme: "stomps", TLSPort: "61613"}

// New validates the options and returns a broker. It does not connect until Open.
func New(c driver.Config) (driver.Driver, error) {
	b := &Broker{}
	if err := b.InitEndpoints(c, urlSpec); err != nil {
		return nil, err
	}
	var err error
	if b.jolokia, err = newJolokiaClient(&b.Base, c); err != nil {
		return nil, err
	}
	b.DeadLetters.Open = b.openDeadLetters
	b.management = newManagementClient(b)
	return b, nil
}

// Durability returns fsync, interval or memory, according to the broker's journal settings.
func (b *Broker) Durability(string) string {
	if durability := b.durability.Load(); durability != nil {
		return *durability
	}
	return protocol.DurabilityMemory
}

// readDurability reads the journal settings. They change only when the broker
// restarts, so it is called for each new management connection.
func (b *Broker) readDurability(ctx context.Context, conn *connection) error {
	replies, err := b.callChecked(ctx, conn,
		request{resource: onBroker, attribute: "persistenceEnabled"},
		request{resource: onBroker, attribute: "journalSyncNonTransactional"})
	if err != nil {
		return err
	}
	durability := protocol.DurabilityFsync
	switch {
	case string(replies[0].value) != "true":
		durability = protocol.DurabilityMemory
	case string(replies[1].value) != "true":
		durability = protocol.DurabilityInterval
	}
	b.durability.Store(&durability)
	return nil
}

// Info returns the broker's name, address, capabilities and subscriber defaults.
func (b *Broker) Info() driver.Info {
	info := b.NewInfo(Capabilities)
	info.RequeueTimeout = 2*promisedHeartbeat + 2*time.Second // the broker checks its connections every 2 s
	return info
}

// Health returns the state of the management connection and the current configuration warnings. With
// admin_url, a full disk affects only publishes.
func (b *Broker) Health() driver.Health {
	h := b.NewHealth(b.Unavailable())
	if b.usesJolokia(h.QueryErr) {
		h.QueryErr = nil
	}
	return h
}

// Open connects, validates the broker's version and settings, and keeps the connection open until
// Close.
func (b *Broker) Open(ctx context.Context) error {
	conn, err := b.dial(ctx, b.management.link.role)
	if r, ok := errors.AsType[handshakeError](err); ok {
		return b.AuthError(r)
	}
	if err != nil {
		return b.ConnectError(err)
	}
	err = b.preflight(ctx, conn)
	isFull := b.usesJolokia(err)
	if isFull {
		conn.running.Wait() // the broker has ended the connection
		err = b.preflightFullDisk(ctx)
	}
	if err == nil {
		err = b.Endpoints.Verify(ctx, driverutil.Verifier{
			New: New, Same: b.isInterchangeable, BeforeUse: true,
			Requirement: "all addresses in url must lead to one broker or its backups, through acceptors with the same anycastPrefix and multicastPrefix",
		})
	}
	if err != nil {
		conn.abort(errClosed, "")
		conn.running.Wait()
		return err
	}
	if isFull {
		b.management.link.Fail(conn.ended())
	} else {
		b.management.link.Set(conn)
	}
	b.management.link.start(b.Ctx)
	b.Running.Go(func() { b.monitorSettings(b.Ctx) })
	if b.jolokia != nil {
		b.Running.Go(func() { b.awaitJolokia(b.Ctx) })
	}
	return nil
}

// preflight reads the broker's configuration and rejects a broker that cannot provide the delivery
// guarantees.
func (b *Broker) preflight(ctx context.Context, conn *connection) error {
	if err := b.checkVersion(conn.server); err != nil {
		return err
	}
	err := b.management.open(ctx, conn)
	if err == nil {
		err = b.checkPermissions(ctx, conn)
	}
	if err == nil {
		err = b.findNode(ctx, conn)
	}
	if err == nil {
		err = b.findPrefixes(ctx, conn, b.findPrefix)
	}
	if err == nil {
		err = b.checkSettings(ctx, conn)
	}
	if isDiskFull(err) {
		return b.diskFullError()
	}
	if _, coded := errors.AsType[*protocol.Error](err); err != nil && !coded {
		return b.Errorf(protocol.CodeUnavailable, "cannot be managed over STOMP: %v", err)
	}
	return err
}

// Unavailable returns the reason the broker cannot accept publishes now, or nil if it can.
func (b *Broker) Unavailable() error {
	_, err := b.management.link.live()
	return err
}

// Connect returns the connection of one shard. It does not dial until the shard first publishes or
// consumes.
func (b *Broker) Connect(ctx context.Context) driver.Conn { return newShardConn(ctx, b) }

// lossLogger returns the log function for a lost connection. Of several connections lost together,
// only the first is logged as a warning.
func (b *Broker) lossLogger() func(string, ...any) {
	now := meshtime.Now().UnixNano()
	if before := b.lastLoss.Swap(now); now-before < int64(time.Second) {
		return b.Log.Debug
	}
	return b.Log.Warn
}
