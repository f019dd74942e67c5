package diagnose

import (
	"context"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// brokersTimeout limits the request for the list of brokers.
const brokersTimeout = 5 * time.Second

// remoteBrokers returns the brokers other than builtin.
func remoteBrokers(ctx context.Context, o Options) []wire.BrokerInfo {
	ctx, cancel := context.WithTimeout(ctx, brokersTimeout)
	defer cancel()
	all, err := admin.Brokers(ctx, o.NC, false)
	if err != nil {
		o.Logger.Warn("failed to list brokers", "error", err)
	}
	return slices.DeleteFunc(all, func(b wire.BrokerInfo) bool { return b.Address == "" })
}

func isActiveAndUnavailable(b wire.BrokerInfo) bool {
	return b.State == wire.BrokerActive && b.UnavailableReason != ""
}

// failUnavailableBrokers marks as failed every report line that has a queue on an active but
// unavailable broker, even if no probe used that broker.
func (r *Report) failUnavailableBrokers() {
	for _, b := range r.Brokers {
		if !isActiveAndUnavailable(b) {
			continue
		}
		for i := range r.Lines {
			if l := &r.Lines[i]; l.OK && slices.Contains(l.On, b.Name) {
				l.OK, l.Error = false, protocol.Errorf(protocol.CodeUnavailable, "%s", b.UnavailableReason)
			}
		}
	}
}
