//go:build no_redis

package redis

import (
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// New returns an UNSUPPORTED error, because this binary was built without the adapter.
func New(driver.Config) (driver.Driver, error) { return nil, driverutil.Disabled(Name) }
