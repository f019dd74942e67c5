package item

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

func TestRecord_IsResumedOnlyByReturningMessage(t *testing.T) {
	for name, c := range map[string]struct {
		flags flags
		meta  message.Meta
		want  bool
	}{
		"redelivered original of a dead letter": {flagDead, message.Meta{Generation: 1}, false},
		"redriven dead letter":                  {flagDead, message.Meta{Generation: 2}, true},
		"dead letter moved back on the broker":  {flagDead, message.Meta{Generation: 1, Reason: protocol.ReasonRejected}, true},
		"redelivery of a cancelled message":     {0, message.Meta{Generation: 1}, false},
		"redelivery of an expired message":      {flagExpired, message.Meta{Generation: 1}, false},
		"late arrival":                          {flags(MissingLost), message.Meta{Generation: 1}, true},
		"late arrival after a purge":            {flags(MissingCancelled), message.Meta{Generation: 1}, true},
		"late copy from before a redrive":       {flags(MissingLost), message.Meta{}, false},
	} {
		rec := record{flags: c.flags, generation: 1}
		if got := rec.isResumedBy(&c.meta); got != c.want {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}

func TestNumbers_AreKnownOnlyWithinRangesOfTheirExecution(t *testing.T) {
	const queueName, second = "/queue/e/r", 1 << 50
	ns := numbers{ranges: map[string][]*numberRange{"e": {{first: 100, last: 110}, {first: second, last: second, isOwn: true}}}}
	ns.restore(queueName, 120)
	issued := ns.issue(queueName, 0)
	for number, want := range map[uint64]bool{99: false, 101: true, 115: true, 120: true, 121: false, issued: true, issued + 1: false} {
		if got := ns.wasIssued(queueName, number); got != want {
			t.Errorf("number %d: got %v, want %v", number, got, want)
		}
	}
	if ns.wasIssued("/queue/other/r", issued) {
		t.Error("got a known number in another execution, want an unknown one")
	}
}
