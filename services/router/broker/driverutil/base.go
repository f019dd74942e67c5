// Package driverutil holds the code that drivers share: default methods, header encoding, TLS,
// error messages, and the reconnect, consume and dead-letter loops.
package driverutil

import (
	"context"
	"errors"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

// Base supplies the methods of driver.Driver that not every broker needs. A driver embeds it and
// overrides the methods that its broker supports.
type Base struct {
	Identity
	ConfigWarnings
}

// ValidateName accepts every name.
func (*Base) ValidateName(string) error { return nil }

// SameBroker returns false, which means that duplicates are detected by address only.
func (*Base) SameBroker(context.Context, driver.Driver) (bool, error) { return false, nil }

// OtherConsumers returns 0.
func (*Base) OtherConsumers(context.Context, string) (int64, error) { return 0, nil }

// BrowseDelayed returns errors.ErrUnsupported.
func (*Base) BrowseDelayed(context.Context, string, []int64, int, protocol.MessageID) ([]driver.StoredMessage, error) {
	return nil, errors.ErrUnsupported
}

// ApplyDelayedOp returns errors.ErrUnsupported.
func (*Base) ApplyDelayedOp(context.Context, string, []int64, driver.AdminOp) (int64, error) {
	return 0, errors.ErrUnsupported
}

// FindReady returns errors.ErrUnsupported.
func (*Base) FindReady(context.Context, string, protocol.MessageID) ([]driver.StoredMessage, error) {
	return nil, errors.ErrUnsupported
}
