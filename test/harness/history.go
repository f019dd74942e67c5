package harness

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// history extends the Audit of one queue with the publish that each message came from. A publish is
// identified by its payload, which must be unique. A redelivery has the message ID of the first
// delivery, whereas a publish that was stored twice arrives with two IDs.
//
// Every message must eventually be acknowledged, so dead letters have to be redriven. A history is
// safe for concurrent use.
type history struct {
	audit *Audit

	mu        sync.Mutex
	clock     int                 // counts events, to order them
	publishes map[string]*publish // by payload
	strays    []string            // delivered payloads that were never published
}

// publish is the history of one call of Publish. Its times are values of history.clock, or 0 if the
// event has not occurred.
type publish struct {
	payload string
	group   string // the FIFO group; empty if the queue has no order
	err     error
	ids     []string // the distinct message IDs of the receipt and the deliveries

	began, confirmed int
	completed        int // the first acknowledgment
}

func newHistory() *history { return &history{audit: NewAudit(), publishes: make(map[string]*publish)} }

func (h *history) tick() int {
	h.clock++
	return h.clock
}

// begin records that a publish is about to be sent.
func (h *history) begin(payload, group string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.publishes[payload] = &publish{payload: payload, group: group, began: h.tick()}
}

// end records the result of a publish.
func (h *history) end(payload string, receipt *client.Receipt, err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	p := h.publishes[payload]
	if p.err = err; err == nil {
		p.confirmed = h.tick()
		p.addID(receipt.MessageID)
		h.audit.Published(receipt.MessageID, time.Time{})
	}
}

// handled records the outcome of a delivery just before its handler returns.
func (h *history) handled(d *client.Delivery, o protocol.Outcome) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.audit.RecordOutcome(d, o)
	p := h.publishes[string(d.Data)]
	if p == nil {
		h.strays = append(h.strays, string(d.Data))
		return
	}
	p.addID(d.ID)
	if o == protocol.Acknowledged && p.completed == 0 {
		p.completed = h.tick()
	}
}

func (p *publish) addID(id string) {
	if !slices.Contains(p.ids, id) {
		p.ids = append(p.ids, id)
	}
}

// pending returns the number of publishes that are known to be stored and were not acknowledged.
func (h *history) pending() (n int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, p := range h.publishes {
		if len(p.ids) > 0 && p.completed == 0 {
			n++
		}
	}
	return n
}

// describeOldest describes the oldest stored publish with the payload prefix that was not acknowledged.
func (h *history) describeOldest(prefix string) string {
	h.mu.Lock()
	defer h.mu.Unlock()
	var oldest *publish
	for payload, p := range h.publishes {
		if strings.HasPrefix(payload, prefix) && len(p.ids) > 0 && p.completed == 0 && (oldest == nil || p.began < oldest.began) {
			oldest = p
		}
	}
	if oldest == nil {
		return "no stored message is pending"
	}
	return fmt.Sprintf("%s is pending (message %s, runs %v)", oldest.payload, oldest.ids[0], h.audit.messages[oldest.ids[0]].runs)
}

// check adds the history to the totals in v and describes each violation of a guarantee.
func (h *history) check(v *AuditResult) (violations []string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, payload := range h.strays {
		violations = append(violations, fmt.Sprintf("%s was delivered but never published", payload))
	}
	all := slices.SortedFunc(maps.Values(h.publishes), func(a, b *publish) int { return a.began - b.began })
	for _, p := range all {
		switch {
		case len(p.ids) > 1:
			violations = append(violations, fmt.Sprintf("%s was stored twice, as %v", p.payload, p.ids))
		case len(p.ids) == 1 && protocol.CodeOf(p.err) == protocol.CodeUnavailable:
			violations = append(violations, fmt.Sprintf("%s was stored although its publish was refused: %v", p.payload, p.err))
		}
		for _, id := range p.ids {
			m := h.audit.messages[id] // h.mu guards all access to the audit
			if fault := m.settle(v, nil); fault != "" {
				violations = append(violations, fmt.Sprintf("%s (message %s, runs %v): %s", p.payload, id, m.runs, fault))
			}
		}
	}
	return append(violations, reordered(all)...)
}

// reordered describes each message that completed before an earlier message of its FIFO group. The
// publishes of a group must be sequential and sorted by time.
//
// Only first completions count, because a worker may still handle a delivery that was reassigned.
// An unconfirmed publish may be stored late, so it need not precede the next one.
func reordered(publishes []*publish) (violations []string) {
	latest := make(map[string]*publish) // by group, the confirmed publish that completed last
	for _, p := range publishes {
		if p.group == "" || p.completed == 0 {
			continue
		}
		if earlier := latest[p.group]; earlier != nil && earlier.completed > p.completed {
			violations = append(violations, fmt.Sprintf("%s overtook %s in group %s", p.payload, earlier.payload, p.group))
		} else if p.confirmed != 0 {
			latest[p.group] = p
		}
	}
	return violations
}
