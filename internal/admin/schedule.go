package admin

import (
	"context"

	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// ScheduleClient adds, lists and removes cron schedules.
type ScheduleClient struct{ client *Client }

// NewScheduleClient returns a schedule client that uses the connection of c.
func NewScheduleClient(c *Client) *ScheduleClient { return &ScheduleClient{c} }

// Add adds a schedule. It returns CONFLICT if the schedule exists with another definition and q.Replace
// is not set, and UNSUPPORTED if the mesh's format level has no schedules.
func (c *ScheduleClient) Add(ctx context.Context, q protocol.ScheduleAddRequest) (protocol.ScheduleAddReply, error) {
	return mesh.Request[protocol.ScheduleAddReply](ctx, c.client.nc, protocol.SubjectScheduleAdd, q)
}

// List returns all schedules whose names follow q.After, ordered by name.
func (c *ScheduleClient) List(ctx context.Context, q protocol.SchedulesRequest) (protocol.SchedulesPage, error) {
	all := protocol.SchedulesPage{Schedules: []protocol.Schedule{}}
	for {
		page, err := mesh.Query[protocol.SchedulesPage](ctx, c.client.nc, protocol.SubjectSchedules, q)
		all.Schedules = append(all.Schedules, page.Schedules...)
		if err != nil || !page.More || len(page.Schedules) == 0 {
			return all, err
		}
		q.After = page.Schedules[len(page.Schedules)-1].Name
	}
}

// Remove removes a schedule, or returns NOT_FOUND.
func (c *ScheduleClient) Remove(ctx context.Context, q protocol.ScheduleRemoveRequest) (protocol.Empty, error) {
	return mesh.Request[protocol.Empty](ctx, c.client.nc, protocol.SubjectScheduleRemove, q)
}
