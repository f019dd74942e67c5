// Package driverutil holds the code that drivers share: default methods, header encoding, TLS,
// error messages, and the reconnect, consume and dead-letter loops.
package driverutil

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

// Base holds the state that every driver needs and supplies the methods of driver.Driver that not
// every broker supports. A driver embeds it, calls Init, and overrides what its broker can do.
type Base struct {
	Identity
	ConfigWarnings

	Log *slog.Logger
	// TLS supplies the configuration of each TLS connection.
	TLS *TLSFiles
	// Endpoints holds the broker's addresses and credentials. It is set by InitEndpoints.
	Endpoints *Endpoints
	// Ctx ends when the driver is closed. Close then waits for Running.
	Ctx     context.Context //nolint:containedctx // the driver's lifetime
	Running sync.WaitGroup
	// DeadLetters implements VisitDeadLetters once its field Open is set.
	DeadLetters DeadLetters

	cancel    context.CancelFunc
	meshDelay bool
	version   atomic.Pointer[string]
}

// Init applies the options that all drivers share: ca_file, cert_file, key_file and delay. address
// is shown in logs and errors, so it must not contain a password.
func (b *Base) Init(c driver.Config, address string) (err error) {
	var shared struct {
		tlsOptions

		Delay string `json:"delay"`
	}
	if err := c.Decode(&shared); err != nil {
		return err
	}
	b.Identity = Identity{ID: c.ID, DisplayName: cmp.Or(c.Name, c.ID), Address: address}
	b.Log = cmp.Or(c.Logger, slog.New(slog.DiscardHandler)).With("broker", b.DisplayName)
	if b.TLS, err = loadTLSFiles(shared.tlsOptions, b.Log); err != nil {
		return err
	}
	b.meshDelay = shared.Delay == string(driver.DelayMesh)
	b.DeadLetters.base = b
	b.Ctx, b.cancel = context.WithCancel(context.Background())
	return nil
}

// InitEndpoints is like Init for a broker whose URL may list several addresses. It also sets
// Endpoints from the option that spec describes.
func (b *Base) InitEndpoints(c driver.Config, spec URLSpec) (err error) {
	if err := b.Init(c, ""); err != nil {
		return err
	}
	if b.Endpoints, err = b.NewEndpoints(c, spec); err != nil {
		return err
	}
	b.Address = b.Endpoints.String()
	if b.TLS.Certificate() != nil && !b.Endpoints.IsTLS() {
		return b.Errorf(protocol.CodeInvalidArgs, "has a cert_file, which needs TLS; use the scheme %s in %s", spec.TLSScheme, spec.Key)
	}
	return nil
}

// NewInfo returns the Info of a broker with the given capabilities and the standard defaults.
func (b *Base) NewInfo(c driver.Capabilities) driver.Info {
	if b.meshDelay {
		c = c.WithMeshDelay()
	}
	return driver.Info{
		ID: b.ID, Name: b.DisplayName, Address: b.Address, Capabilities: c, SetupConcurrency: 4, RequeueTimeout: 10 * time.Second,
		Defaults: driver.Defaults{MaxRetries: protocol.DefaultMaxRetries, Concurrency: protocol.DefaultConcurrency},
	}
}

// NewHealth returns the Health of a broker that is unreachable because of err, or available if err
// is nil.
func (b *Base) NewHealth(err error) driver.Health {
	h := driver.Health{PublishErr: err, QueryErr: err, Warnings: b.Warnings()}
	if version := b.version.Load(); version != nil {
		h.Version = *version
	}
	return h
}

// Close ends Ctx and waits for Running.
func (b *Base) Close(ctx context.Context) error {
	b.cancel()
	return RunWithContext(ctx, b.Running.Wait)
}

// ValidateName accepts every name.
func (*Base) ValidateName(string) error { return nil }

// SameBroker returns false, so two configurations are recognized as the same broker only by their
// addresses.
func (*Base) SameBroker(context.Context, driver.Driver) (bool, error) { return false, nil }

// CheckAccess returns nil, so a denial appears only as the consumer's error.
func (*Base) CheckAccess(context.Context, string) error { return nil }

// OtherConsumers returns 0, meaning that no consumer outside the driver can block a FIFO queue.
func (*Base) OtherConsumers(context.Context, string) (int64, error) { return 0, nil }

// PurgeDelayed returns errors.ErrUnsupported.
func (*Base) PurgeDelayed(context.Context, string, []int64, func(driver.CopyID)) (int64, error) {
	return 0, errors.ErrUnsupported
}

// BaseConn supplies the methods of driver.Conn that a broker with queues does not use.
type BaseConn struct{}

// Subscribe does nothing.
func (BaseConn) Subscribe(string, func(driver.Delivery), func()) {}

// Unsubscribe does nothing.
func (BaseConn) Unsubscribe(string) {}

// BaseQueue supplies the methods of driver.Queue for a broker that needs neither auxiliary queues
// for delayed messages nor a scan for duplicate dead letters.
type BaseQueue struct{}

// HoldingDelay returns 0, meaning that the broker delays messages in the main queue.
func (BaseQueue) HoldingDelay(*message.Meta, time.Time) int64 { return 0 }

// DeclareHolding returns errors.ErrUnsupported.
func (BaseQueue) DeclareHolding(context.Context, int64) error { return errors.ErrUnsupported }

// DedupDeadLetters does nothing.
func (BaseQueue) DedupDeadLetters(context.Context) error { return nil }

// Disabled returns the error with which New fails in a binary built with the tag no_<name>.
func Disabled(name string) error {
	return protocol.Errorf(protocol.CodeUnsupported, "this binary was built without the feature %s (-tags no_%[1]s); use a build that includes it, or another adapter", name)
}
