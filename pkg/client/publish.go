package client

import (
	"cmp"
	"context"
	"errors"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// senderMaxPending limits the pending publishes of Publish and PublishMany.
const senderMaxPending = 16384

// Receipt confirms that a published message is committed.
type Receipt = protocol.PublishAck

// Result is the outcome of publishing one message with PublishMany.
type Result struct {
	Receipt *Receipt // nil if Err is set
	Err     error
}

// Publish publishes one message and returns when it is committed. While the mesh is unavailable or
// does not reply, Publish retries until ctx is done, or for 10 s (25 s on a cluster) if ctx has no
// deadline. The mesh recognizes repeated attempts, even without a DedupID, and stores the message once. Retries
// end one minute after the first attempt with an unknown result, because later ones might not be
// deduplicated.
//
// UNAVAILABLE and FORBIDDEN mean that the message was not stored. TIMEOUT means that it may have
// been stored; publishing it again is safe if you set a DedupID. The same applies to context.Canceled.
// If ctx is already done, Publish sends nothing.
func (c *Client) Publish(ctx context.Context, to Destination, data []byte, opts ...PublishOption) (*Receipt, error) {
	return c.publishWithRetry(ctx, c.sender.unordered, newMessage(to, data, opts))
}

// PublishAs is like Publish, but the history of the message shows publisher in place of the client's
// Name, unless publisher is empty. It is for programs that publish on behalf of others. If the client
// is authenticated as a user, the history always shows that user.
func (c *Client) PublishAs(ctx context.Context, publisher string, m Message) (*Receipt, error) {
	return c.publishWithRetry(ctx, &producer{id: c.producerID(publisher)}, m)
}

// producerID returns a new producer id that names publisher, or the client if publisher is empty.
func (c *Client) producerID(publisher string) string {
	if publisher == "" {
		return c.sender.nextID()
	}
	return c.sender.nextIDWith("." + clientwire.PublisherToken(publisher) + ".")
}

// PublishMany publishes messages in a pipeline and returns one Result per message, in the same
// order, once all have completed. Messages to one destination keep their order. The error is that
// of the first message that failed.
//
// On a cluster, PublishMany retries in order during a failover, without storing a message twice. It
// stops after 25 s or, if ctx has a deadline, at that deadline or after one minute. On a single server
// it does not retry.
//
// After a message fails with UNAVAILABLE, TIMEOUT or QUOTA_EXCEEDED,
// later messages to that destination are not stored ahead of it, so publishing the failed messages
// again keeps the order. Set DedupID to make that safe after TIMEOUT. Other errors affect only
// their own message.
//
// A failure on a remote broker is an exception to that order: later messages that the router had
// already accepted may still be stored. Check each Result.
func (c *Client) PublishMany(ctx context.Context, messages []Message) ([]Result, error) {
	return c.PublishManyAs(ctx, "", messages)
}

// PublishManyAs is like PublishMany, but the history of each message shows publisher in place of the
// client's Name, unless publisher is empty. It is for programs that publish on behalf of others. If
// the client is authenticated as a user, the history always shows that user.
func (c *Client) PublishManyAs(ctx context.Context, publisher string, messages []Message) ([]Result, error) {
	results := c.publishBatch(ctx, publisher, messages)
	var first error
	for i := range results {
		results[i].Err = c.withOutageCause(results[i].Err)
		first = cmp.Or(first, results[i].Err)
	}
	return results, first
}

// publishBatch publishes the messages and waits for all results.
func (c *Client) publishBatch(ctx context.Context, publisher string, messages []Message) []Result {
	futures := make([]*Future, len(messages))
	results := make([]Result, len(messages))
	batch := &producer{id: c.producerID(publisher), ordered: len(messages) > 1 || c.clustered, last: make(map[string]uint64), failed: make(map[string]bool)}
	runs := make(jobRuns)
	var down error // once set, the remaining messages fail without waiting
	for i, m := range messages {
		if results[i].Err = down; down != nil {
			continue
		}
		if c.secured && !c.clustered && m.To.function != "" { // a resender repeats the jobs after a denied one
			futures[i], results[i].Err = runs.publish(ctx, c.sender, batch, &m)
		} else {
			futures[i], results[i].Err = c.sender.publishAs(ctx, batch, &m)
		}
		down = unsendable(ctx, results[i].Err)
	}
	for i, f := range futures {
		if results[i].Err == nil {
			results[i].Receipt, results[i].Err = c.sender.waitOrAbandon(ctx, f)
		}
	}
	return results
}

// unsendable returns err if it would also prevent sending the next message, and nil otherwise.
func unsendable(ctx context.Context, err error) error {
	if ctx.Err() != nil || isTransient(err) && !errors.Is(err, errNotSent) {
		return err
	}
	return nil
}

// contextError returns a TIMEOUT error with the text what if the deadline of ctx has passed, and
// ctx.Err() otherwise.
func contextError(ctx context.Context, what string) error {
	if errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return protocol.Errorf(protocol.CodeTimeout, "%s", what)
	}
	return ctx.Err()
}
