package ingress

import (
	"bytes"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/frame"
	"github.com/waybill-mq/waybill/pkg/x/subjectguard"
)

var errInvalidFrame = protocol.Errorf(protocol.CodeInvalidArgs,
	"the publish frame is malformed or exceeds %d bytes; none of its messages was stored: see Frames in the protocol reference", frame.MaxPublishesSize)

// handleShardMessage handles a publish or a publish frame that a client sent directly to the shard t.
func (h *handler) handleShardMessage(t *target, shard Shard, m *nats.Msg) {
	r := h.lookupRoute(m.Subject[len(h.prefix):])
	producer, isFrame := frame.ProducerOf(m.Reply)
	if !isFrame {
		h.handleStampedPublish(t, shard, r, m)
		return
	}
	publishes, ok := h.decodeFrame(producer, m.Data)
	defer clear(publishes)
	if !ok {
		h.opts.Replier.RefusePublish(m.Reply, errInvalidFrame)
		return
	}
	h.inFrame = true
	for _, p := range publishes {
		// A cached message would keep its whole frame in memory if the body were not copied.
		h.handleStampedPublish(t, shard, r, &nats.Msg{
			Subject: m.Subject, Reply: producer + "." + string(p.Reply), Header: p.Headers, Data: bytes.Clone(p.Body),
		})
	}
	h.inFrame = false
}

// decodeFrame returns the publishes of a frame, and whether all of them are well-formed. The slice is
// valid until the next call.
func (h *handler) decodeFrame(producer string, data []byte) ([]frame.Publish, bool) {
	h.decoded = h.decoded[:0]
	size := len(data)
	if size > frame.MaxPublishesSize {
		return nil, false
	}
	for p, err := range frame.Publishes(data) {
		if size += len(producer); err != nil || size > frame.MaxPublishesSize || len(producer)+len(p.Reply) >= subjectguard.MaxLength {
			return h.decoded, false
		}
		h.decoded = append(h.decoded, p)
	}
	return h.decoded, true
}
