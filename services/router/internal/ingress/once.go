package ingress

import (
	"strings"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// extractOnceKey moves the once key from h into p and validates it.
func (p *request) extractOnceKey(h nats.Header) error {
	values := popHeader(h, clientwire.HeaderOnceKey)
	isInvisible := func(r rune) bool { return r <= ' ' || r > '~' }
	switch {
	case len(values) == 0:
		return nil
	case p.Route.Topic != "" || p.Route.NamedQueue != "":
		return protocol.Errorf(protocol.CodeInvalidArgs, "topics and named queues belong to no execution, so they do not support once keys; the message was not stored: use a deduplication id, or a unique key for a job")
	case len(values) > 1:
		return protocol.Errorf(protocol.CodeInvalidArgs, "duplicate %s header: send it once", clientwire.HeaderOnceKey)
	case values[0] == "" || len(values[0]) > protocol.MaxUniqueKey || strings.ContainsFunc(values[0], isInvisible):
		return protocol.Errorf(protocol.CodeInvalidArgs, `invalid %s %.64q: use 1 to %d visible ASCII characters, or "sha256:" and the key's hash in lowercase hexadecimal`, clientwire.HeaderOnceKey, values[0], protocol.MaxUniqueKey)
	}
	p.OnceKey = values[0]
	return nil
}
