package client

import (
	"context"
	"encoding/json"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// purgeTimeout is the default limit of a purge, which takes time in proportion to the backlog on a remote broker.
const purgeTimeout = time.Minute

// QueueCounts holds the numbers of a queue's messages by their state.
type QueueCounts struct {
	Ready    int64 `json:"ready"`     // awaiting delivery
	InFlight int64 `json:"in_flight"` // delivered and not yet settled
	Delayed  int64 `json:"delayed"`   // awaiting a retry or a scheduled time
	// InHandover counts the messages in transit between two services, or between a service and a broker.
	InHandover int64 `json:"in_handover"`
	Dead       int64 `json:"dead"`
	// Held counts a stage's messages that wait for a join or a signal, including final stages.
	Held int64 `json:"held"`
	// Paused reports that the queue is paused. For a route in all executions, at least one of its queues is.
	Paused bool `json:"paused"`
}

// PurgeOptions configures a purge.
type PurgeOptions struct {
	// Delayed also deletes the retries and the scheduled messages.
	Delayed bool
}

// queueRequest is the body of each request in this file.
type queueRequest struct {
	Queue   string `json:"queue"`
	Delayed bool   `json:"delayed,omitempty"`
	Actor   string `json:"actor,omitempty"`
}

// CountQueue returns the message counts of /jobs/NAME, /queue/EXECUTION/ROUTE, or /queue/*/ROUTE for a route in all
// executions. They are zero if the queue does not exist. It needs the role viewer or operator, and returns UNAVAILABLE
// instead of a count that may be too low.
func (c *Client) CountQueue(ctx context.Context, queue string) (counts QueueCounts, _ error) {
	err := c.requestManagement(ctx, "count the messages of "+queue, clientwire.SubjectQueueCounts, queueRequest{Queue: queue}, &counts)
	return counts, err
}

// PauseQueue stops the deliveries of /jobs/NAME or /queue/EXECUTION/ROUTE until ResumeQueue is called, even across restarts.
// The queue still accepts messages, and running handlers finish. PauseQueue is idempotent and needs the role operator. It
// returns NOT_FOUND if the queue does not exist.
func (c *Client) PauseQueue(ctx context.Context, queue string) error {
	return c.requestManagement(ctx, "pause "+queue, clientwire.SubjectQueuePause, queueRequest{Queue: queue, Actor: c.name}, &protocol.Empty{})
}

// ResumeQueue ends the effect of PauseQueue. It also returns CONFLICT if the queue's whole execution is paused.
func (c *Client) ResumeQueue(ctx context.Context, queue string) error {
	return c.requestManagement(ctx, "resume "+queue, clientwire.SubjectQueueResume, queueRequest{Queue: queue, Actor: c.name}, &protocol.Empty{})
}

// PurgeQueue permanently deletes the ready messages of a queue, and returns their number. It keeps running messages and
// dead letters. The names, the role and the errors are those of PauseQueue.
//
// The request is sent only once, because a copy would delete later messages. After TIMEOUT, which occurs after one minute
// unless ctx has a deadline, the purge may still be running.
func (c *Client) PurgeQueue(ctx context.Context, queue string, o PurgeOptions) (int64, error) {
	ctx, cancel := withDefaultTimeout(ctx, purgeTimeout)
	defer cancel()
	body, err := json.Marshal(queueRequest{Queue: queue, Delayed: o.Delayed, Actor: c.name})
	if err != nil {
		return 0, protocol.AsError(err)
	}
	reply, err := c.requestOnce(ctx, "purge "+queue, &nats.Msg{Subject: clientwire.SubjectQueuePurge, Data: body})
	if err != nil {
		return 0, err
	}
	var purged struct {
		Ready   int64 `json:"ready"`
		Delayed int64 `json:"delayed"`
	}
	if err := json.Unmarshal(reply.Data, &purged); err != nil {
		return 0, protocol.Errorf(protocol.CodeInternal, "failed to purge %s: invalid reply: %v", queue, err)
	}
	return purged.Ready + purged.Delayed, nil
}
