package publish

import (
	"log/slog"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

type recorder []*nats.Msg

func (r *recorder) PublishMsg(m *nats.Msg) error {
	*r = append(*r, m)
	return nil
}

func TestRefuse_UsesFormatOfSender(t *testing.T) {
	var sent recorder
	r := NewReplier(&sent, slog.New(slog.DiscardHandler))
	r.Refuse(&Request{Reply: "plain"}, ErrDraining)
	r.Refuse(&Request{Reply: "call", IsCall: true}, ErrDraining)
	r.Refuse(&Request{}, ErrDraining)
	r.Drop()
	if len(sent) != 2 || r.Refused() != 4 {
		t.Fatalf("got %d replies and %d refusals, want 2 and 4", len(sent), r.Refused())
	}
	if m := sent[0]; m.Subject != "plain" || len(m.Header) > 0 || protocol.ParseErrorBody(m.Data).Code != protocol.CodeUnavailable {
		t.Errorf("publish: got %+v, want an UNAVAILABLE body without headers", m)
	}
	if m := sent[1]; m.Subject != "call" || m.Header.Get(protocol.HeaderServiceError) == "" {
		t.Errorf("call: got %+v, want the header %s", m, protocol.HeaderServiceError)
	}
}

func TestParsePriority_AcceptsOnlyNonNegativeIntegers(t *testing.T) {
	for text, want := range map[string]uint8{"7": 7, "7.0": 7, "1e2": 100, "256": 255, "1e999": 255, "7.5": 0, "-1": 0, "high": 0, "": 0} {
		if got := ParsePriority(text); got != want {
			t.Errorf("%q: got %d, want %d", text, got, want)
		}
	}
}
