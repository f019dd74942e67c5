package delivery

import (
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

func TestParseOutcome_ReadsHeadersAndBody(t *testing.T) {
	h := func(pairs ...string) nats.Header {
		h := nats.Header{}
		for i := 0; i < len(pairs); i += 2 {
			h.Set(pairs[i], pairs[i+1])
		}
		return h
	}
	for _, c := range []struct {
		name   string
		header nats.Header
		body   string
		want   protocol.Outcome
		text   string
	}{
		{"empty", nil, "", protocol.Acknowledged, ""},
		{"result body", nil, "done", protocol.Acknowledged, ""},
		{"other headers", h("x", "y"), "done", protocol.Acknowledged, ""},
		{"explicit acknowledgement", h(protocol.HeaderOutcome, "acknowledged"), "done", protocol.Acknowledged, ""},
		{"failed", h(protocol.HeaderOutcome, "failed", protocol.HeaderError, "short"), "", protocol.Failed, "short"},
		{"body overrides error header", h(protocol.HeaderOutcome, "failed", protocol.HeaderError, "short"), "long", protocol.Failed, "long"},
		{"rejected", h(protocol.HeaderOutcome, "rejected"), "", protocol.Rejected, ""},
		{"service error", h(protocol.HeaderServiceError, "bad", protocol.HeaderServiceErrorCode, "500"), "", protocol.Failed, "bad"},
		{"service error code only", h(protocol.HeaderServiceErrorCode, "500"), "", protocol.Failed, "500"},
		{"outcome overrides service error", h(protocol.HeaderOutcome, "rejected", protocol.HeaderServiceError, "bad"), "", protocol.Rejected, "bad"},
		{"timeout", h(protocol.HeaderOutcome, "timeout"), "x", protocol.Timeout, "x"},
		{"reserved worker lost outcome", h(protocol.HeaderOutcome, "worker_lost"), "x", protocol.Pending, "x"},
		{"outcome too long", h(protocol.HeaderOutcome, strings.Repeat("x", maxOutcomeLength+1)), "x", protocol.Pending, "x"},
		{"unknown", h(protocol.HeaderOutcome, "Acknowledged"), "x", "Acknowledged", "x"},
	} {
		t.Run(c.name, func(t *testing.T) {
			end := parseOutcome(&nats.Msg{Header: c.header, Data: []byte(c.body)})
			if end.outcome != c.want || end.errorText != c.text {
				t.Errorf("got %q %q, want %q %q", end.outcome, end.errorText, c.want, c.text)
			}
		})
	}
}

func TestTruncateErrorText_KeepsValidUTF8(t *testing.T) {
	for _, s := range []string{"", "short", strings.Repeat("ä", protocol.MaxErrorText), "x" + strings.Repeat("☃", protocol.MaxErrorText), "bad \xff byte"} {
		got := truncateErrorText(s)
		if len(got) > protocol.MaxErrorText || !utf8.ValidString(got) {
			t.Errorf("%.20q…: got %d bytes, valid UTF-8 %v", s, len(got), utf8.ValidString(got))
		}
		if utf8.ValidString(s) && !strings.HasPrefix(s, got) {
			t.Errorf("%.20q… is not a prefix of the input", got)
		}
	}
}
