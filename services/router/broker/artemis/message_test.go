//go:build !no_artemis

package artemis

import (
	"encoding/json"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/go-stomp/stomp/v3/frame"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/drivertest"
)

func sample(kind driver.Kind) *driver.Outgoing {
	w := drivertest.Sample()
	w.Kind, w.Target = kind, &queueHandle{queue: "main", dead: "dead"}
	return w
}

func mustEncode(t *testing.T, w *driver.Outgoing) *frame.Frame {
	t.Helper()
	f, err := encode(&Broker{}, w)
	if err != nil {
		t.Fatal(err)
	}
	return f
}

func TestCodec_RoundTripProtectsFrameHeaders(t *testing.T) {
	t.Parallel()
	w := sample(driver.KindRetry)
	w.Message.Headers["Timestamp"] = []string{"the publisher's"}
	f := mustEncode(t, w)
	f.Header.Add(frame.MessageId, "7,42")
	d := decode(f)
	if diff := drivertest.Diff(&d, w); diff != "" || messageNumber(d.Tag) != "42" || d.BrokerID != "42" {
		t.Errorf("got tag %q and broker ID %q, want the number 42 in both\n%s", d.Tag, d.BrokerID, diff)
	}
}

func TestAckFrame_IdentifiesSubscriptionAndMessage(t *testing.T) {
	t.Parallel()
	d := decode(frame.New(frame.MESSAGE, frame.Subscription, "3", frame.MessageId, "7,42", frame.Subscription, "the producer's"))
	if got, want := ackFrame(d.Tag), frame.New(frame.ACK, frame.Subscription, "3", frame.MessageId, "7,42"); !reflect.DeepEqual(got, want) {
		t.Errorf("got the headers %v, want %v", got.Header, want.Header)
	}
}

func TestEncode_RoutesByKind(t *testing.T) {
	t.Parallel()
	due := time.Now().Add(time.Hour).Truncate(time.Millisecond)
	for _, c := range []struct {
		kind                             driver.Kind
		maxPriority                      uint8
		destination, priority, scheduled string
	}{
		{driver.KindPublish, 0, "main", "4", ""},
		{driver.KindPublish, 255, "main", "9", ""},
		{driver.KindRetry, 6, "main", "6", strconv.FormatInt(due.UnixMilli()+1, 10)},
		{driver.KindDeadLetter, 6, "dead", "4", ""},
	} {
		w := sample(c.kind)
		w.Spec.MaxPriority, w.Meta.Due = c.maxPriority, due.UnixNano()+1
		h := mustEncode(t, w).Header
		got := []string{h.Get(frame.Destination), h.Get(headerPriority), h.Get(headerScheduled), h.Get(headerPersistent)}
		if want := []string{c.destination, c.priority, c.scheduled, "true"}; !slices.Equal(got, want) {
			t.Errorf("kind %d: got %q, want %q", c.kind, got, want)
		}
		if id := h.Get(headerDuplicateID); (id != "") != (c.kind == driver.KindDeadLetter) {
			t.Errorf("kind %d: got duplicate ID %q, want one only for dead letters", c.kind, id)
		}
	}
}

func TestEncode_LimitsHeadersOfLargeBody(t *testing.T) {
	t.Parallel()
	for size, want := range map[int]protocol.Code{largeBody: "", largeBody + 1: protocol.CodePayloadTooLarge} {
		w := sample(driver.KindPublish)
		w.Message.Body, w.Message.Headers["Large"] = make([]byte, size), []string{strings.Repeat("x", maxLargeChars)}
		if _, err := encode(&Broker{}, w); protocol.CodeOf(err) != want {
			t.Errorf("body of %d bytes: got %v, want code %q", size, err, want)
		}
	}
}

func TestDecode_ExternalIDDependsOnBrokerNumber(t *testing.T) {
	t.Parallel()
	external := func(id string) driver.Delivery {
		return decode(frame.New(frame.MESSAGE, frame.MessageId, id, headerTimestamp, "5", protocol.HeaderAttempt, "9", frame.ContentType, "text/plain"))
	}
	d := external("a,1")
	if want := map[string][]string{"Content-Type": {"text/plain"}}; d.Own || d.Meta.Attempt != 1 || d.Message.PublishedAt != 5e6 || !reflect.DeepEqual(d.Message.Headers, want) {
		t.Errorf("got %+v with %+v, want an external message at attempt 1 with headers %v", d, d.Message, want)
	}
	if again, other := external("b,1").Message.ID, external("a,2").Message.ID; again != d.Message.ID || other == d.Message.ID {
		t.Errorf("got ID %s on redelivery and %s for another message, want only the first to be %s", again, other, d.Message.ID)
	}
}

func TestParseListing_ReturnsExactNumbersOfOwnMessages(t *testing.T) {
	t.Parallel()
	w := sample(driver.KindRetry)
	f, own := mustEncode(t, w), map[string]any{"messageID": int64(1<<53 + 1)}
	for i := range f.Header.Len() {
		name, value := f.Header.GetAt(i)
		own[name] = value
	}
	text, err := json.Marshal([]map[string]any{{"messageID": 1}, own})
	if err != nil {
		t.Fatal(err)
	}
	got, err := parseListing(string(text))
	if want := []json.Number{"9007199254740993"}; err != nil || !slices.Equal(got, want) {
		t.Errorf("got %v, %v, want %v", got, err, want)
	}
}
