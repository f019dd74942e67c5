package ingress

import (
	"strconv"
	"strings"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/internal/ingress/publish"
)

// extractLate moves clientwire.HeaderLate from the headers of a publish to an execution into p. The header stays reserved in
// any other message.
func (p *request) extractLate(h nats.Header) error {
	if len(h) == 0 || scope.ExecutionOf(p.Route.Queue) == "" {
		return nil
	}
	values := popHeader(h, clientwire.HeaderLate)
	if len(values) == 0 {
		return nil
	}
	value := strings.Join(values, ",")
	if value == clientwire.LateItem || value == clientwire.LateMember || value == clientwire.LateHeld {
		p.Late = &publish.Late{Kind: value}
		return nil
	}
	text, isInput := strings.CutPrefix(value, clientwire.LateInput)
	insertedAt, err := strconv.ParseInt(text, 10, 64)
	if !isInput || err != nil {
		return protocol.Errorf(protocol.CodeInvalidArgs, "invalid %s %.64q; the message was not stored: send item, member, held, or input: and Unix milliseconds", clientwire.HeaderLate, value)
	}
	p.Late = &publish.Late{Kind: clientwire.LateInput, InsertedAt: insertedAt}
	return nil
}
