package harness

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// A passing audit is meaningful only if the audit detects violations.
func TestAudit_DetectsViolations(t *testing.T) {
	ack := run{0, 1, protocol.Acknowledged, false}
	fail1 := run{0, 1, protocol.Failed, false}
	fail2 := run{0, 2, protocol.Failed, true}
	reject := run{0, 1, protocol.Rejected, true}
	ackAgain := run{1, 1, protocol.Acknowledged, false}
	deadLetter := protocol.DeadLetter{Generation: 0, Attempts: 1}
	deadLetters := func(n int) (all []protocol.DeadLetter) {
		for range n {
			all = append(all, deadLetter)
		}
		return all
	}
	for name, c := range map[string]struct {
		message
		dead  int
		fault string // "" for none
	}{
		"handled":              {message{runs: []run{ack}}, 0, ""},
		"outcome lost":         {message{runs: []run{ack, ack}}, 0, ""},
		"requeued":             {message{runs: []run{{0, 1, protocol.Cancelled, false}, ack}}, 0, ""},
		"dead":                 {message{runs: []run{reject}}, 1, ""},
		"redriven":             {message{runs: []run{reject, ackAgain}}, 0, ""},
		"discarded":            {message{runs: []run{reject}, discarded: surely}, 0, ""},
		"unconfirmed discard":  {message{runs: []run{reject}, discarded: perhaps}, 1, ""},
		"never delivered":      {message{confirmed: true}, 0, "lost"},
		"retry missing":        {message{runs: []run{fail1}}, 0, "lost"},
		"dead letter missing":  {message{runs: []run{fail1, fail2}}, 0, "lost"},
		"dead-lettered twice":  {message{runs: []run{reject}}, 2, "dead-lettered twice"},
		"dead and done":        {message{runs: []run{ack}}, 1, "although it was acknowledged"},
		"dead and discarded":   {message{runs: []run{reject}, discarded: surely}, 1, "although it was discarded"},
		"done and discarded":   {message{runs: []run{reject, ackAgain}, discarded: surely}, 0, "after it was discarded"},
		"dead too early":       {message{runs: []run{fail1}}, 1, "does not match the last delivery"},
		"outdated dead letter": {message{runs: []run{reject, {1, 1, protocol.Rejected, true}}}, 1, "does not match the last delivery"},
		"an attempt skipped":   {message{runs: []run{fail2}}, 0, "delivery 1 is"},
		"failure not counted":  {message{runs: []run{fail1, ack}}, 0, "delivery 2 is"},
		"past the retry limit": {message{runs: []run{fail1, fail2, {0, 3, protocol.Acknowledged, false}}}, 0, "delivery 3 is"},
		"retried after ack":    {message{runs: []run{ack, {0, 2, protocol.Acknowledged, false}}}, 0, "delivery 2 is"},
		"redriven while alive": {message{runs: []run{fail1, ackAgain}}, 0, "delivery 2 is"},
	} {
		fault := c.settle(&AuditResult{}, deadLetters(c.dead))
		if (fault == "") != (c.fault == "") || !strings.Contains(fault, c.fault) {
			t.Errorf("%s: got %q, want %q", name, fault, c.fault)
		}
	}
}

func TestAudit_DuplicatesNeedAFault(t *testing.T) {
	faults := []interval{{time.Unix(10, 0), time.Unix(20, 0)}}
	for name, c := range map[string]struct {
		sent, lastRun int64
		deliveries    int
		wantExcess    bool
	}{
		"single delivery":        {1, 2, 1, false},
		"before the fault":       {1, 2, 2, true},
		"across the fault":       {1, 30, 2, false},
		"during the fault":       {11, 12, 3, false},
		"too many for one fault": {1, 30, 4, true},
		"after recovery":         {21, 30, 2, true},
	} {
		runs := slices.Repeat([]run{{0, 1, protocol.Acknowledged, false}}, c.deliveries)
		m := message{sent: time.Unix(c.sent, 0), lastRun: time.Unix(c.lastRun, 0), runs: runs}
		if got := m.excessDuplicates(faults); (got != "") != c.wantExcess {
			t.Errorf("%s: got %q, want excess = %v", name, got, c.wantExcess)
		}
	}
}
