package admin

import (
	"context"

	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Users returns all users, ordered by name and without their token hashes.
func (c *Client) Users(ctx context.Context) (protocol.UserList, error) {
	return mesh.Query[protocol.UserList](ctx, c.nc, protocol.SubjectUsers, protocol.Empty{})
}

// AddUser creates a user. It returns CONFLICT if the name is in use.
func (c *Client) AddUser(ctx context.Context, q protocol.UserAddRequest) (protocol.User, error) {
	return mesh.Request[protocol.User](ctx, c.nc, protocol.SubjectUserAdd, q)
}

// RotateUser replaces a user's credentials. It returns NOT_FOUND for an unknown user.
func (c *Client) RotateUser(ctx context.Context, q protocol.UserRotateRequest) (protocol.User, error) {
	return mesh.Request[protocol.User](ctx, c.nc, protocol.SubjectUserRotate, q)
}

// SetUserLimits changes some of a user's limits. It returns NOT_FOUND for an unknown user.
func (c *Client) SetUserLimits(ctx context.Context, q protocol.UserLimitsRequest) (protocol.User, error) {
	return mesh.Request[protocol.User](ctx, c.nc, protocol.SubjectUserLimits, q)
}

// RemoveUser deletes a user and deregisters its workers. It returns NOT_FOUND for an unknown user
// and CONFLICT for the last admin.
func (c *Client) RemoveUser(ctx context.Context, q protocol.UserRemoveRequest) (protocol.Empty, error) {
	return mesh.Request[protocol.Empty](ctx, c.nc, protocol.SubjectUserRemove, q)
}
