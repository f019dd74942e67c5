package frame_test

import (
	"bytes"
	"encoding/hex"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/frame"
)

var deliveries = []frame.Delivery{
	{
		Subscription: "s1", Token: []byte("t1"), ID: protocol.MessageID{1, 2, 3}, Attempt: 1, MaxRetries: 3, TimeoutMs: 30000,
		Body: []byte("one"),
	},
	{
		Subscription: "s1", Token: []byte("t2"), ID: protocol.MessageID{4}, Attempt: 2, Generation: 7, MaxRetries: 3, TimeoutMs: 1,
		Priority: 9, Group: "g", Headers: map[string][]string{"x": {"a", ""}}, Body: []byte{},
	},
	{Subscription: "s2", Token: []byte("t3"), ID: protocol.MessageID{5}, Attempt: 1, Body: bytes.Repeat([]byte("b"), 300), Unsampled: true},
	{Subscription: "s2", Token: []byte("t4"), Body: []byte{}, Execution: "e", PayloadLimit: 1000, Concurrency: 300, ReportStart: true, JoinRoute: "sum"},
	{Subscription: "s2", Token: []byte("t5"), Body: []byte{}, Prefetched: true},
	{Subscription: "s2", Token: []byte("t5"), Body: []byte{}},
}

func TestDelivery_TracedFlagRoundTrips(t *testing.T) {
	d := frame.Delivery{Traced: true, Body: []byte("one")}
	got, _, err := readDeliveries(frame.AppendDelivery(frame.BeginDeliveries(nil, 1), &d))
	if err != nil || len(got) != 1 || !got[0].Traced || got[0].Unsampled || got[0].FIFO {
		t.Fatalf("got %v, %v; want one delivery with only the Traced flag", got, err)
	}
}

func TestDelivery_ExecutionRoundTrips(t *testing.T) {
	b := frame.AppendDelivery(frame.BeginDeliveries(nil, 1), &frame.Delivery{Execution: "run-1", FIFO: true})
	got, _, err := readDeliveries(frame.AppendDelivery(b, &frame.Delivery{}))
	if err != nil || len(got) != 2 || got[0].Execution != "run-1" || !got[0].FIFO || got[1].Execution != "" {
		t.Fatalf("got %v, %v; want two deliveries, of which only the first names an execution", got, err)
	}
}

func TestDelivery_PayloadLimitIsOmittedIfDefault(t *testing.T) {
	for limit, want := range map[uint32]uint32{1000: 1000, protocol.DefaultMaxPayload: 0} {
		got, _, err := readDeliveries(frame.AppendDelivery(frame.BeginDeliveries(nil, 1), &frame.Delivery{Execution: "e", PayloadLimit: limit}))
		if err != nil || len(got) != 1 || got[0].PayloadLimit != want {
			t.Errorf("got %v, %v; want one delivery with the payload limit %d", got, err, want)
		}
	}
}

var outcomes = []frame.Outcome{
	{Token: "t1", Outcome: protocol.Acknowledged},
	{Token: "t2", Outcome: protocol.Failed, Text: "why", RetryAfterMs: 300},
	{Token: "t3", Outcome: protocol.Cancelled},
	{Token: "t4", Outcome: protocol.Acknowledged, FollowUps: frame.AppendFollowUp(nil, &frame.FollowUp{Route: "r"})},
	{Token: "t5", Outcome: protocol.Acknowledged, Ran: time.Microsecond},
	{Token: "t6", Outcome: protocol.Acknowledged, Result: []byte("r"), ResultSize: 1, Waited: time.Millisecond, Ran: time.Hour},
	{Token: "t7", Outcome: protocol.Acknowledged, FollowUps: frame.AppendFollowUp(nil, &frame.FollowUp{Route: "r"}), Ran: time.Second},
	{Token: "t8", Outcome: protocol.Failed, Text: "why", Waited: time.Millisecond, Ran: time.Second},
	{Token: "t9", Outcome: protocol.Failed, Text: "why" + clientwire.StackSeparator + "at f", Ran: time.Second},
}

func framed() []byte {
	b := frame.BeginDeliveries(nil, 42)
	for i := range deliveries {
		b = frame.AppendDelivery(b, &deliveries[i])
	}
	return b
}

func readDeliveries(b []byte) (all []frame.Delivery, epoch uint64, err error) {
	epoch, items := frame.Deliveries(b)
	for d, err := range items {
		if err != nil {
			return all, epoch, err
		}
		all = append(all, *d)
	}
	return all, epoch, nil
}

func readOutcomes(b []byte) (all []frame.Outcome, err error) {
	for o, err := range frame.Outcomes(b) {
		if err != nil {
			return all, err
		}
		all = append(all, o)
	}
	return all, nil
}

func TestDeliveries_RoundTrip(t *testing.T) {
	got, epoch, err := readDeliveries(framed())
	if err != nil || epoch != 42 {
		t.Fatalf("epoch %d, error %v", epoch, err)
	}
	if diff := cmp.Diff(deliveries, got); diff != "" {
		t.Fatal(diff)
	}
	size := 0
	for i := range deliveries {
		size += deliveries[i].Size()
	}
	if len(framed())-2 > size {
		t.Fatalf("frame has %d bytes, want at most %d", len(framed())-2, size)
	}
}

func TestOutcomes_RoundTrip(t *testing.T) {
	var b []byte
	for i := range outcomes {
		b = frame.AppendOutcome(b, &outcomes[i])
	}
	got, err := readOutcomes(b)
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(outcomes, got); diff != "" {
		t.Fatal(diff)
	}
}

// Later versions must be able to decode these exact bytes.
func TestEncoding_IsStable(t *testing.T) {
	b := frame.AppendDelivery(frame.BeginDeliveries(nil, 300), &deliveries[1])
	const delivery = "01ac02" + "a5808000" + "027331" + "027432" + "04000000000000000000000000000000" + "02" + "07" + "03" + "01" + "09" +
		"0167" + "01" + "0178" + "02" + "0161" + "00" + "00"
	if got := hex.EncodeToString(b); got != delivery {
		t.Errorf("deliveries are\n%s, want\n%s", got, delivery)
	}
	o := frame.AppendOutcome(frame.AppendOutcome(nil, &outcomes[0]), &outcomes[1])
	const two = "01" + "83808000" + "027431" + "90808000" + "027432" + "066661696c6564" + "03776879" + "ac02"
	if got := hex.EncodeToString(o); got != two {
		t.Errorf("outcomes are\n%s, want\n%s", got, two)
	}
}

func TestOutcome_EncodesTimingsInMicroseconds(t *testing.T) {
	b := frame.AppendOutcome(nil, &frame.Outcome{Token: "t1", Outcome: protocol.Acknowledged, Waited: 300 * time.Microsecond, Ran: time.Nanosecond})
	const want = "01" + "8a808000" + "027431" + "00000000" + "ac02" + "01"
	if got := hex.EncodeToString(b); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestOutcomes_IgnoreTrailingFields(t *testing.T) {
	const later = "01" + "0a" + "027431" + "00" + "00" + "00" + "00" + "0001" + "ff" + "03" + "027432"
	b, err := hex.DecodeString(later)
	if err != nil {
		t.Fatal(err)
	}
	got, err := readOutcomes(b)
	if err != nil || len(got) != 2 || got[0].Token != "t1" || got[0].Outcome != protocol.Acknowledged || got[1].Token != "t2" {
		t.Fatalf("%v, %v", got, err)
	}
}

// Decoding arbitrary data must terminate and can fail only with ErrMalformed.
func FuzzRead(f *testing.F) {
	f.Add(framed())
	f.Add(frame.AppendOutcome(nil, &outcomes[1]))
	f.Fuzz(func(t *testing.T, b []byte) {
		if all, _, err := readDeliveries(b); err != nil && !errors.Is(err, frame.ErrMalformed) {
			t.Fatalf("%v after %d", err, len(all))
		}
		if all, err := readOutcomes(b); err != nil && !errors.Is(err, frame.ErrMalformed) {
			t.Fatalf("%v after %d", err, len(all))
		}
	})
}

func TestDeliveries_TruncatedFrame(t *testing.T) {
	b := framed()
	for n := range b {
		all, _, err := readDeliveries(b[:n])
		whole := len(all) == len(deliveries)
		if whole || len(all) > 0 && !cmp.Equal(all, deliveries[:len(all)]) {
			t.Fatalf("first %d of %d bytes decoded to %d deliveries (error %v), want a proper prefix", n, len(b), len(all), err)
		}
	}
}

// The layout of an outcome is frozen, so the stack takes the place of the follow-ups, which a failure does not have.
func TestOutcome_EncodesStackAfterErrorText(t *testing.T) {
	want := frame.Outcome{Token: "t", Outcome: protocol.Failed, Text: "bad" + clientwire.StackSeparator + "at f"}
	b := frame.AppendOutcome(nil, &want)
	if suffix := "\x06failed\x03bad\x00\x04at f"; !strings.HasSuffix(string(b), suffix) {
		t.Errorf("got %q, want it to end with %q", b, suffix)
	}
	for got, err := range frame.Outcomes(b) {
		if err != nil || got.Text != want.Text || got.FollowUps != nil {
			t.Errorf("got %+v and %v, want %+v", got, err, want)
		}
	}
}
