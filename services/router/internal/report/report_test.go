package report

import (
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

func TestTrimToPage_KeepsPrefixThatFits(t *testing.T) {
	for size, want := range map[int]int{10: 3, maxPageBytes/2 - 10: 2, maxPageBytes / 2: 1, 2 * maxPageBytes: 1} {
		if got := len(TrimToPage(slices.Repeat([]string{strings.Repeat("x", size)}, 3))); got != want {
			t.Errorf("items of %d bytes: got %d, want %d", size, got, want)
		}
	}
}

func TestDescribeDeadLetter_IncludesBodyOnRequest(t *testing.T) {
	stored := &driver.StoredMessage{
		Message: &message.Message{PublishedAt: 5, Body: []byte("body"), Headers: map[string][]string{"text": {"a"}, "binary": {"\xff"}}},
		Meta:    message.Meta{Queue: scope.ScopedName("run", "step")},
	}
	got := DescribeDeadLetter(stored, false)
	if got.Execution != "run" || got.Route != "step" || got.SizeBytes != 4 || got.Payload != nil || got.LastFailure.UnixNano() != 5 || !got.FirstFailure.IsZero() {
		t.Errorf("got %+v, want run/step with 4 bytes, no payload, and the publish time as its last failure", got)
	}
	got = DescribeDeadLetter(stored, true)
	if string(got.Payload) != "body" || len(got.HeadersBase64) != 1 || string(got.HeadersBase64["binary"][0]) != "\xff" {
		t.Errorf("got %+v, want the payload, and only the binary header in base64", got)
	}
}

func TestDescribeDelayed_DistinguishesRetriesFromSchedules(t *testing.T) {
	stored := &driver.StoredMessage{Message: &message.Message{}}
	if got := DescribeDelayed(stored).Reason; got != protocol.DelayScheduled {
		t.Errorf("never failed: got %s, want %s", got, protocol.DelayScheduled)
	}
	stored.Meta.LastFailure = 1
	if got := DescribeDelayed(stored).Reason; got != protocol.DelayRetry {
		t.Errorf("failed: got %s, want %s", got, protocol.DelayRetry)
	}
}

func TestMerge_AddsCountsAndKeepsMaximums(t *testing.T) {
	totals := func(count int64, maximum time.Duration) Totals {
		return Totals{
			InFlight: count, Queues: int(count), WithoutConsumers: int(count), InHandover: count,
			Stalled: maximum, MessagesRatio: float64(maximum), BytesRatio: float64(maximum), Largest: protocol.Usage{Memory: int64(maximum), Storage: int64(maximum)},
			Remote: RemoteTotals{Live: count, Ready: count, Delayed: count, Dead: count, Brokers: map[string]protocol.BrokerStats{"b": {Ready: count}}},
		}
	}
	var got Totals
	got.Merge(new(totals(1, 9)))
	got.Merge(new(totals(2, 4)))
	want := totals(3, 9)
	want.Counters = got.Counters
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}
