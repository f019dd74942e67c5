package router

import (
	"log/slog"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
)

// UseBroker makes the router use b for every configured broker.
func (o *Options) UseBroker(b broker.Remote) {
	o.newBroker = func(protocol.PlacedBroker, *slog.Logger) (broker.Remote, error) { return b, nil }
}
