package admin

import (
	"context"

	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// ClusterStatus returns the nodes, stores and shard owners. It takes up to about 2 s if a node is hung
// or there is no quorum.
func (c *Client) ClusterStatus(ctx context.Context) (protocol.ClusterStatus, error) {
	return mesh.Query[protocol.ClusterStatus](ctx, c.nc, protocol.SubjectClusterStatus, protocol.Empty{})
}

// RemoveNode permanently removes a stopped node from the cluster. It returns NOT_FOUND for an unknown
// node, CONFLICT if the node is running or still needed, and UNSUPPORTED on an external cluster.
func (c *Client) RemoveNode(ctx context.Context, q protocol.NodeRemoveRequest) (protocol.Empty, error) {
	return mesh.Request[protocol.Empty](ctx, c.nc, protocol.SubjectClusterRemove, q)
}

// VerifyReplicas reads and compares the next part of all replicas. Repeat it with the reply's Next until that is nil.
// It returns UNSUPPORTED on an external NATS cluster.
func (c *Client) VerifyReplicas(ctx context.Context, q protocol.VerifyRequest) (protocol.VerifyReply, error) {
	return mesh.Request[protocol.VerifyReply](ctx, c.nc, protocol.SubjectClusterVerify, q)
}
