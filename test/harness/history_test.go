package harness

import (
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// replay builds a history from events such as "ack a 1", which acknowledges payload a with message
// ID 1. All publishes belong to one FIFO group.
func replay(events string) *history {
	h := newHistory()
	for event := range strings.SplitSeq(events, ", ") {
		verb, rest, _ := strings.Cut(event, " ")
		payload, id, _ := strings.Cut(rest, " ")
		d := &client.Delivery{ID: id, Data: []byte(payload), Attempt: 1, MaxRetries: 3}
		switch verb {
		case "confirm":
			h.begin(payload, "g")
			h.end(payload, &client.Receipt{MessageID: id}, nil)
		case "timeout":
			h.begin(payload, "g")
			h.end(payload, nil, protocol.Errorf(protocol.CodeTimeout, "no reply"))
		case "refuse":
			h.begin(payload, "g")
			h.end(payload, nil, protocol.Errorf(protocol.CodeUnavailable, "no router"))
		case "ack":
			h.handled(d, protocol.Acknowledged)
		case "fail":
			h.handled(d, protocol.Failed)
		case "reject":
			h.handled(d, protocol.Rejected)
		case "ack-retry":
			d.Attempt = 2
			h.handled(d, protocol.Acknowledged)
		case "ack-redriven":
			d.Generation = 1
			h.handled(d, protocol.Acknowledged)
		}
	}
	return h
}

func TestHistory_DetectsViolations(t *testing.T) {
	for name, c := range map[string]struct{ events, want string }{
		"in order":               {"confirm a 1, confirm b 2, ack a 1, ack b 2", ""},
		"stale redelivery":       {"confirm a 1, confirm b 2, ack a 1, ack b 2, ack a 1", ""},
		"retried and redriven":   {"confirm a 1, confirm b 2, fail a 1, ack-retry a 1, reject b 2, ack-redriven b 2", ""},
		"timeout, not stored":    {"timeout a", ""},
		"timeout, stored late":   {"timeout a, confirm b 2, ack b 2, ack a 1", ""},
		"lost":                   {"confirm a 1", "lost"},
		"retry lost":             {"confirm a 1, fail a 1", "lost"},
		"dead letter lost":       {"confirm a 1, reject a 1", "lost"},
		"unconfirmed, then lost": {"timeout a, fail a 1", "lost"},
		"stored twice":           {"confirm a 1, ack a 1, ack a 2", "stored twice"},
		"timeout, stored twice":  {"timeout a, ack a 1, ack a 2", "stored twice"},
		"refused but stored":     {"refuse a, ack a 1", "was refused"},
		"never published":        {"ack a 1", "never published"},
		"reordered":              {"confirm a 1, confirm b 2, ack b 2, ack a 1", "b overtook a"},
		"retry overtaken":        {"confirm a 1, confirm b 2, fail a 1, ack b 2, ack-retry a 1", "b overtook a"},
		"overtaken by a timeout": {"confirm a 1, timeout b, ack b 2, ack a 1", "b overtook a"},
		"attempt skipped":        {"confirm a 1, ack-retry a 1", "delivery 1 is"},
	} {
		got := replay(c.events).check(&AuditResult{})
		if len(got) != min(len(c.want), 1) || !strings.Contains(strings.Join(got, ""), c.want) {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}
