package client

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

var errNoChains = protocol.Errorf(protocol.CodeUnsupported, "the mesh does not support chained publishes; no message was sent: "+
	"publish one message at a time, or upgrade every instance and run `waybill mesh upgrade finalize`")

// PublishChain publishes messages to one queue or topic in a pipeline, and stops at the first one that fails for any reason. It
// returns the number of messages before that one, which have succeeded, and its error. Later messages are not stored.
// After TIMEOUT or context.Canceled, the failed message may have been stored, and only then later ones too. Retries work as in
// PublishMany.
//
// The error is UNSUPPORTED if the destination is on a remote broker, or if the mesh is below format level 7. To get the
// same guarantee there, wait for each receipt. The error is INVALID_ARGS if the messages have different destinations.
func (c *Client) PublishChain(ctx context.Context, messages []Message) (succeeded int, err error) {
	if len(messages) == 0 {
		return 0, nil
	}
	to := messages[0].To
	if to.err == nil && slices.ContainsFunc(messages, func(m Message) bool { return m.To.err == nil && m.To.shardKey != to.shardKey }) {
		return 0, protocol.Errorf(protocol.CodeInvalidArgs, "the messages of a chain have different destinations; none was sent: use one chain for each queue or topic")
	}
	switch info, err := c.sender.shardInfo(ctx, c.clustered); {
	case errors.Is(err, errDenied):
		return 0, c.publishForbidden(strings.TrimPrefix(to.subject, clientwire.Prefix+"pub."))
	case err != nil:
		return 0, c.withOutageCause(err)
	case !info.Chains:
		return 0, errNoChains
	}
	// The first message travels alone, so that a destination without chains refuses only that one.
	if succeeded, err = c.sendChain(ctx, messages[:1]); err == nil {
		succeeded, err = c.sendChain(ctx, messages[1:])
		succeeded++
	}
	return succeeded, c.withOutageCause(err)
}

// sendChain sends the messages without waiting in between, and returns the position and the error of the first failure.
func (c *Client) sendChain(ctx context.Context, messages []Message) (succeeded int, err error) {
	chain := &producer{id: c.producerID(""), ordered: true, isChain: true, last: make(map[string]uint64), failed: make(map[string]bool)}
	futures := make([]*Future, 0, len(messages))
	for _, m := range messages {
		var f *Future
		if f, err = c.sender.publishAs(ctx, chain, &m); err != nil {
			break
		}
		futures = append(futures, f)
	}
	ctx, abandon := context.WithCancel(ctx)
	defer abandon()
	succeeded = len(futures)
	for i, f := range futures {
		if _, failure := c.sender.waitOrAbandon(ctx, f); failure != nil && i < succeeded {
			succeeded, err = i, failure
			abandon()
		}
	}
	return succeeded, err
}
