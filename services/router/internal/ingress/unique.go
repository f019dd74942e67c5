package ingress

import (
	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/internal/ingress/publish"
)

// extractUnique moves the unique key headers from h into p and validates them. They must be removed before
// the remaining headers are validated, because their names are reserved.
func (p *request) extractUnique(h nats.Header) error {
	key, replace := h[protocol.HeaderUniqueKey], h[protocol.HeaderUniqueReplace]
	if key == nil && replace == nil {
		return nil
	}
	if len(key) > 1 || len(replace) > 1 {
		return protocol.Errorf(protocol.CodeInvalidArgs, "duplicate %s or %s header: send each at most once", protocol.HeaderUniqueKey, protocol.HeaderUniqueReplace)
	}
	u := &publish.Unique{Key: message.UniqueKey{Key: h.Get(protocol.HeaderUniqueKey)}}
	if err := protocol.CheckUniqueKey(u.Key.Key); err != nil {
		return err
	}
	if len(replace) > 0 {
		if u.Replace = replace[0] == "true"; !u.Replace && replace[0] != "false" {
			return protocol.Errorf(protocol.CodeInvalidArgs, "invalid %s %.64q: must be true or false", protocol.HeaderUniqueReplace, replace[0])
		}
	}
	if p.jobHeaders != nil {
		u.Key.Scope = message.JobScope(p.function, p.namespace)
	}
	delete(h, protocol.HeaderUniqueKey)
	delete(h, protocol.HeaderUniqueReplace)
	p.Unique = u
	return nil
}
