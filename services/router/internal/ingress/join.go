package ingress

import (
	"encoding/binary"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/nats-io/nats.go"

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
	if p.Wait = wait; wait != nil { // the release of the join replaces the names with that of its signal
		p.Message.Headers = addHeader(p.Message.Headers, clientwire.HeaderSignal, strings.Join(wait.Names, " "))
	}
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

// addHeader returns a copy of headers, which may be nil, with one more header.
func addHeader(headers map[string][]string, name, value string) map[string][]string {
	all := map[string][]string{name: {value}}
	maps.Copy(all, headers)
	return all
}

// popWait removes the signal headers from h, and returns nil if it has none.
func popWait(h nats.Header) (wait *publish.Wait, err error) {
	names, timeouts := popHeader(h, clientwire.HeaderSignal), popHeader(h, clientwire.HeaderSignalTimeout)
	if len(names)+len(timeouts) == 0 {
		return wait, nil
	}
	modes := popHeader(h, clientwire.HeaderSignalMode)
	if len(names) != 1 || len(timeouts) > 1 || len(modes) > 1 {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "a follow-up has one wait: send one %s, and at most one %s and %s",
			clientwire.HeaderSignal, clientwire.HeaderSignalTimeout, clientwire.HeaderSignalMode)
	}
	wait = &publish.Wait{Names: strings.SplitN(names[0], " ", clientwire.MaxSignalNames+1), Takes: slices.Contains(modes, clientwire.SignalTake)}
	if len(modes) > 0 && !wait.Takes && modes[0] != clientwire.SignalPeek {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "invalid %s %.64q: must be %s or %s", clientwire.HeaderSignalMode, modes[0], clientwire.SignalTake, clientwire.SignalPeek)
	}
	for _, text := range timeouts {
		if wait.TimeoutMs, err = strconv.ParseInt(text, 10, 64); err != nil || wait.TimeoutMs < 1 || wait.TimeoutMs > protocol.MaxDurationMs {
			return nil, protocol.Errorf(protocol.CodeInvalidArgs, "invalid %s %.64q: must be from 1 to %d (one year)", clientwire.HeaderSignalTimeout, text, protocol.MaxDurationMs)
		}
	}
	return wait, clientwire.CheckSignalNames(wait.Names, protocol.CodeInvalidName)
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
