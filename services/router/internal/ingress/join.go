package ingress

import (
	"encoding/binary"
	"strconv"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/internal/ingress/publish"
)

// frameJoins maps the numbers of the joins in one frame of follow-ups to their numbers in the execution.
type frameJoins map[uint64]uint64

// fill is like request.fill, and also sets the message's Membership from its join headers.
func (joins frameJoins) fill(p *request, r *route, m *nats.Msg, limit PayloadLimit) error {
	member, err := popJoinNumber(m.Header, clientwire.HeaderJoin)
	if err != nil {
		return err
	}
	created, err := popJoinNumber(m.Header, clientwire.HeaderAfter)
	if err != nil {
		return err
	}
	wait, err := popWait(m.Header)
	if err != nil {
		return err
	}
	if err := p.fill(r, m, limit); err != nil {
		return err
	}
	p.Wait = wait
	p.Message.Membership.Join = joins[member]
	switch {
	case member != 0 && joins[member] == 0:
		return protocol.Errorf(protocol.CodeInvalidArgs, "%s %d names no join: send the follow-up with %s %[2]d first", clientwire.HeaderJoin, member, clientwire.HeaderAfter)
	case created == 0 && wait != nil:
		return protocol.Errorf(protocol.CodeInvalidArgs, "%s applies only to the message of a join: add %s", clientwire.HeaderSignal, clientwire.HeaderAfter)
	case created == 0:
		return nil
	case joins[created] != 0:
		return protocol.Errorf(protocol.CodeInvalidArgs, "two follow-ups have %s %d: give each join its own number", clientwire.HeaderAfter, created)
	}
	// This half of a new UUID has 62 random bits. Its highest bit is set, so it is neither 0 nor message.OutermostJoin.
	joins[created] = binary.BigEndian.Uint64(p.Message.ID[8:])
	p.Message.Membership.Consumes = joins[created]
	return p.checkDeferrable()
}

// popWait removes the signal headers from h, and returns nil if it has none.
func popWait(h nats.Header) (wait *publish.Wait, err error) {
	names, timeouts := popHeader(h, clientwire.HeaderSignal), popHeader(h, clientwire.HeaderSignalTimeout)
	switch {
	case len(names)+len(timeouts) == 0:
		return wait, nil
	case len(names) != 1 || len(timeouts) > 1:
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "a follow-up waits for one signal: send one %s, and at most one %s", clientwire.HeaderSignal, clientwire.HeaderSignalTimeout)
	}
	wait = &publish.Wait{Signal: names[0]}
	for _, text := range timeouts {
		if wait.TimeoutMs, err = strconv.ParseInt(text, 10, 64); err != nil || wait.TimeoutMs < 1 || wait.TimeoutMs > protocol.MaxDurationMs {
			return nil, protocol.Errorf(protocol.CodeInvalidArgs, "invalid %s %.64q: must be from 1 to %d (one year)", clientwire.HeaderSignalTimeout, text, protocol.MaxDurationMs)
		}
	}
	return wait, wire.CheckSignalName(wait.Signal)
}

// popJoinNumber removes a join header from h and returns its value, or 0 if there is none.
func popJoinNumber(h nats.Header, name string) (uint64, error) {
	values := popHeader(h, name)
	if len(values) == 0 {
		return 0, nil
	}
	n, err := strconv.ParseUint(values[0], 10, 32)
	if err != nil || n == 0 || len(values) > 1 {
		return 0, protocol.Errorf(protocol.CodeInvalidArgs, "invalid %s %.64q: send one positive decimal number", name, values[0])
	}
	return n, nil
}
