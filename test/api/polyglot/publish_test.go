//go:build integration

package polyglot_test

import (
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestPublish_AppliesOptions(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	forEachLanguage(t, func(t *testing.T, l *language) {
		m := m.For(t)
		d := l.start(t, m.URL, nil)

		once := object{"to": queue(l.name, "results"), "data": "x", "dedup_id": "once"}
		first, second := d.must("publish", once), d.must("publish", once)
		if first.MessageID == "" || first.Duplicate || second.MessageID != first.MessageID || !second.Duplicate {
			t.Errorf("got %s and %s, want the second publish to be a duplicate", first, second)
		}
		if q := m.Queue(l.name, "results"); q.Ready != 1 {
			t.Errorf("got %d stored messages, want 1", q.Ready)
		}

		checkUniqueKey(t, d, queue(l.name, "unique"))

		later := object{"to": queue(l.name, "later"), "data": "x"}
		d.must("publish", with(later, object{"delay_ms": time.Hour.Milliseconds()}))
		d.must("publish", with(later, object{"deliver_at_ms": time.Now().Add(time.Hour).UnixMilli()}))
		harness.Await(t, "two delayed messages", func() bool { return m.Queue(l.name, "later").Delayed == 2 })

		d.work(l.name, "jobs", object{"max_priority": 9})
		sent := d.must("publish", object{"to": queue(l.name, "jobs"), "data": ok("bär"), "headers": object{"x-test": "grüße"}, "group": "g 1", "priority": 7})
		if e := d.awaitEnd("bär", 1); e.ID != sent.MessageID || e.Header != "grüße" || e.Group != "g 1" || e.Priority != 7 {
			t.Errorf("got %s, want message %s with its header, group and priority", e, sent.MessageID)
		}

		d.mustFail(protocol.CodeReservedHeader, "publish", with(later, object{"headers": object{"Waybill-Epoch": "1"}}))
		d.mustFail(protocol.CodeInvalidArgs, "publish", with(later, object{"headers": object{"x-test": "a\r\nb"}}))
		d.mustFail(protocol.CodeInvalidArgs, "publish", with(later, object{"delay_ms": 1, "deliver_at_ms": 1}))
		d.mustFail(protocol.CodeInvalidArgs, "publish", with(later, object{"receipt": "not a job"}))
		d.mustFail(protocol.CodePayloadTooLarge, "publish", with(later, object{"data": strings.Repeat("x", 2*protocol.DefaultMaxPayload)}))
		d.mustFail(protocol.CodeNotFound, "close", object{"execution": l.name + "-closed"})
		d.must("publish", object{"to": queue(l.name+"-closed", "jobs"), "data": "x"})
		d.must("close", object{"execution": l.name + "-closed"})
		d.mustFail(protocol.CodeExecutionClosed, "publish", object{"to": queue(l.name+"-closed", "jobs"), "data": "x"})
	})
}

// numbered returns n messages whose handlers succeed, and their names.
func numbered(to object, prefix string, n int) (messages []object, names []string) {
	for i := range n {
		names = append(names, prefix+strconv.Itoa(i))
		messages = append(messages, object{"to": to, "data": ok(names[i])})
	}
	return messages, names
}

// firstStarts returns the names of the messages of a subscription, in the order of their first start.
func (d *driver) firstStarts(ref string) (names []string) {
	for _, e := range d.events() {
		if e.Event == "start" && e.Ref == ref && !slices.Contains(names, e.Name) {
			names = append(names, e.Name)
		}
	}
	return names
}

func TestPublishMany_KeepsOrder(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	forEachLanguage(t, func(t *testing.T, l *language) {
		d := l.start(t, m.URL, nil)
		messages, names := numbered(queue(l.name, "jobs"), "m", 40)
		const invalid = 20
		messages = slices.Insert(messages, invalid, object{"to": queue(l.name, "jobs.dlq"), "data": "x"})
		results := d.must("publish_many", object{"messages": messages}).Results
		if len(results) != len(messages) {
			t.Fatalf("got %d results, want %d", len(results), len(messages))
		}
		if got := results[invalid].Code; got != protocol.CodeInvalidName {
			t.Errorf("the invalid message: got %q, want INVALID_NAME", got)
		}
		d.work(l.name, "jobs", object{"type": "fifo"})
		for i, result := range slices.Delete(results, invalid, invalid+1) {
			if result.Code != "" {
				t.Fatalf("%s: got %s, want no error", names[i], result)
			}
			if e := d.awaitEnd(names[i], 1); e.ID != result.MessageID {
				t.Errorf("%s: got the id %s, want %s", names[i], e.ID, result.MessageID)
			}
		}
		if got := d.firstStarts("jobs"); !slices.Equal(got, names) {
			t.Errorf("got the order %v, want %v", got, names)
		}
	})
}
