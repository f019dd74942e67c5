package message_test

import (
	"math"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/storage/pbwire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// unknownField is field 99 with the varint 7, as a later version might add.
var unknownField = []byte{0x98, 0x06, 0x07}

// content strips the tag and length from an encoded field.
func content(field []byte) []byte { return field[1+pbwire.LengthBytes:] }

func fullMessage() *message.Message {
	return &message.Message{
		ID: protocol.MessageID{1, 15: 16}, PublishedAt: -1, Priority: 9, Group: "g", Publisher: "p", History: []byte{1},
		Headers: map[string][]string{"trace": {"a\x00b\xff", ""}, "k": {"v"}}, Body: []byte("body\x00\xff"), Extra: unknownField,
	}
}

func TestMessage_RoundTrip(t *testing.T) {
	want := fullMessage()
	encoded := content(message.Append(nil, want))
	got, err := message.Decode(encoded)
	clear(encoded) // the result must not alias it
	if diff := cmp.Diff(want, got); err != nil || diff != "" {
		t.Errorf("error %v, diff (-want +got):\n%s", err, diff)
	}
}

func TestSummary_MatchesMessage(t *testing.T) {
	m := fullMessage()
	want := message.Summary{ID: m.ID, Size: 17, Group: message.GroupHash("g"), Priority: 9, Publisher: message.PublisherHash(m.Publisher), History: uint32(len(m.History))}
	want.Published = uint32(m.PublishedAt / 1e9)
	if got := m.Summarize(); got != want {
		t.Errorf("Summarize: got %+v, want %+v", got, want)
	}
	if got, err := message.DecodeSummary(content(message.Append(nil, m))); err != nil || got != want {
		t.Errorf("DecodeSummary: got %+v, %v, want %+v", got, err, want)
	}
}

func TestMeta_RoundTrip(t *testing.T) {
	want := message.Meta{
		Queue: "/queue/e/r", Generation: 1, Attempt: 2, WorkerLost: 3, Incomplete: math.MaxUint32, Due: 5, FirstFailure: -6, LastFailure: 7,
		Reason: protocol.ReasonFailed, Error: strings.Repeat("e", 200), Source: "s", Spans: "spans", History: []byte{1}, Group: 8, Extra: unknownField,
	}
	encoded := message.AppendMeta(nil, 7, &want)
	if len(encoded) > want.MaxEncodedSize() {
		t.Errorf("got %d bytes, want at most %d", len(encoded), want.MaxEncodedSize())
	}
	got, err := message.DecodeMeta(content(encoded), message.NoIntern)
	clear(encoded)
	if diff := cmp.Diff(want, got); err != nil || diff != "" {
		t.Errorf("error %v, diff (-want +got):\n%s", err, diff)
	}
}

func TestDecode_RejectsMalformedFields(t *testing.T) {
	for name, b := range map[string][]byte{
		"short ID":         pbwire.AppendString(nil, 1, "short"),
		"truncated header": pbwire.AppendString(nil, 5, "\x0a\x05a"),
		"numeric body":     pbwire.AppendUint(nil, 6, 1),
	} {
		_, err := message.Decode(b)
		_, summaryErr := message.DecodeSummary(b)
		if err == nil || summaryErr == nil {
			t.Errorf("%s: got %v and %v, want two errors", name, err, summaryErr)
		}
	}
}

// Group hashes are stored, so they must never change.
func TestGroupHash_IsStable(t *testing.T) {
	for group, want := range map[string]uint64{"": 0, "a": 0xd24ec4f1a98c6e5b} {
		if got := message.GroupHash(group); got != want {
			t.Errorf("GroupHash(%q) = %#x, want %#x", group, got, want)
		}
	}
}

func TestTruncate_KeepsRunesWhole(t *testing.T) {
	for n, want := range []string{"", "a", "a", "aé", "aé"} {
		if got := message.Truncate("aé", n); got != want {
			t.Errorf("Truncate to %d = %q, want %q", n, got, want)
		}
	}
}

func TestExpiry_IsRoundedUpAndSummarized(t *testing.T) {
	m := fullMessage()
	m.Headers["other"] = []string{protocol.HeaderExpiresAt, "9"}
	m.SetExpiry(time.Unix(0, 1_000_001))
	got, err := message.DecodeSummary(content(message.Append(nil, m)))
	if err != nil || got != m.Summarize() || got.Expiry != 2_000_000 {
		t.Errorf("got %+v, %v, want %+v with an expiry of 2 ms", got, err, m.Summarize())
	}
}
