package client

import (
	"strconv"
	"testing"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/frame"
)

func TestFollowUpBuffer_KeepsAcceptedOnesAtLimit(t *testing.T) {
	var b followUpBuffer
	f, limit := &frame.FollowUp{Route: "parse", Body: make([]byte, 64)}, frame.MaxFollowUpsSize(8<<20)
	accepted, stored := 0, 0
	for accepted < limit && b.add(f, membership{}, "run", limit) == nil {
		accepted++
	}
	if err := b.add(f, membership{}, "run", limit); protocol.CodeOf(err) != protocol.CodePayloadTooLarge {
		t.Errorf("got %v, want PAYLOAD_TOO_LARGE", err)
	}
	for range frame.FollowUps(b.seal(protocol.Acknowledged, false)) {
		stored++
	}
	if accepted < 10000 || stored != accepted {
		t.Errorf("got %d of %d follow-ups, want all and at least 10,000", stored, accepted)
	}
}

func TestFollowUpBuffer_RefusesOversizedPayload(t *testing.T) {
	for sent, limit := range map[uint32]int{0: protocol.DefaultMaxPayload, 100: 100, 2 << 20: 2 << 20} {
		b := &newDelivery(new(Worker), &frame.Delivery{PayloadLimit: sent}, nil).emitted
		for size, want := range map[int]protocol.Code{limit: "", limit + 1: protocol.CodePayloadTooLarge} {
			if err := b.add(&frame.FollowUp{Body: make([]byte, size)}, membership{}, "run", 8<<20); protocol.CodeOf(err) != want {
				t.Errorf("%d bytes with a limit of %d: got %v, want the code %q", size, limit, err, want)
			}
		}
	}
}

func TestTracker_EvictsOutcomeWithItsFollowUps(t *testing.T) {
	m, followUps := newDeliveryTracker(), make([]byte, maxRetainedBytes/4)
	for i := range 4 {
		_, j := m.begin(strconv.Itoa(i), "shard", 1, new(Worker))
		m.finish(j, settlement{outcome: protocol.Acknowledged, followUps: followUps})
	}
	if m.finished("0") != nil || m.retained != 3 {
		t.Errorf("got %d outcomes, want the last 3", m.retained)
	}
}

func TestOutbox_GivesLargeOutcomeItsOwnFrame(t *testing.T) {
	small, large := &frame.Outcome{Token: "s"}, &frame.Outcome{Token: "l", FollowUps: make([]byte, outboxBytes)}
	for _, pair := range [][2]*frame.Outcome{{small, large}, {large, small}} {
		o := newOutbox(nil)
		if first, second := o.append("shard", pair[0]), o.append("shard", pair[1]); !first || second {
			t.Errorf("%s first: got %v and %v, want only the first accepted", pair[0].Token, first, second)
		}
	}
}
