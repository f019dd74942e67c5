package router

import (
	"context"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/services/router/internal/remote/brokerpool"
)

// resumeRetryInterval is the time between the attempts of a resumed router to connect to its brokers.
const resumeRetryInterval = time.Second

// resume connects to the brokers of a mesh whose pause has ended, and then ends the pause of the shards. A shard that
// could commit without its brokers would move their queues to builtin. Each attempt reads the configuration, so that an
// operator can replace an unreachable broker.
func (h *host) resume(ctx context.Context) {
	for wait := time.Duration(0); h.pause.IsPaused() && mesh.Sleep(ctx, wait); wait = resumeRetryInterval {
		stored, err := brokerpool.AwaitConfig(ctx, h.env.Conn)
		if err == nil {
			err = h.env.Brokers.Open(ctx, stored.Placement)
		}
		if err == nil {
			h.pause.Set(false)
		} else if ctx.Err() == nil {
			h.resumeErr.Store(new("cannot resume: " + brokerpool.WithStartupRemedy(err).Error()))
			h.env.Log.Warn("failed to connect to the brokers of the resumed mesh; retrying", "error", err)
		}
	}
}

// warnings returns the router's problems that do not affect its readiness.
func (h *host) warnings() []string {
	paused := h.pause.Warnings()
	if paused == nil {
		return h.env.Brokers.Current().UnavailableBrokers()
	}
	if reason := h.resumeErr.Load(); reason != nil {
		return append(paused, *reason)
	}
	return paused
}
