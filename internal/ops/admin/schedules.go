package admin

import (
	"cmp"
	"context"
	"crypto/rand"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// AllSchedules returns all schedules, sorted by name. An operator that is restricted to applications may not use it.
func AllSchedules(ctx context.Context, nc *nats.Conn, q wire.SchedulesRequest) ([]wire.Schedule, error) {
	return readSchedules(ctx, nc, wire.OpSchedules, q)
}

// OwnSchedules is like AllSchedules, but returns only its own schedules to a restricted operator. A registry of 0.4.0
// does not respond to it.
func OwnSchedules(ctx context.Context, nc *nats.Conn, q wire.SchedulesRequest) ([]wire.Schedule, error) {
	return readSchedules(ctx, nc, wire.OpScheduleList, q)
}

func readSchedules(ctx context.Context, nc *nats.Conn, op wire.Operation[wire.SchedulesRequest, wire.SchedulesPage], q wire.SchedulesRequest) ([]wire.Schedule, error) {
	return readPages(ctx, nc, op, &q, func(p wire.SchedulesPage) ([]wire.Schedule, bool) {
		q.After = last(p.Schedules).Name
		return p.Schedules, p.More
	})
}

// TriggerSchedule sends q, with a random id if it has none. After TIMEOUT or UNAVAILABLE, the message may have been
// stored, so the error names the id with which to repeat the request.
func TriggerSchedule(ctx context.Context, nc *nats.Conn, q wire.ScheduleTriggerRequest) (wire.ScheduleTriggerReply, error) {
	q.ID = cmp.Or(q.ID, rand.Text())
	reply, err := mesh.Call(ctx, nc, wire.OpScheduleTrigger, q)
	if code := protocol.CodeOf(err); (code == protocol.CodeTimeout || code == protocol.CodeUnavailable) && !mesh.IsUndelivered(err) {
		err = protocol.Errorf(code, "%s; to trigger the schedule only once, repeat the request with the id %s", protocol.AsError(err).Message, q.ID)
	}
	return reply, err
}
