package clientwire_test

import (
	"testing"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

func TestPublishSlot_RoundTrips(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]clientwire.PublishSlot{"": {}, "=ffffffffffffffff-a-10-": {Session: 1<<64 - 1, Index: 10, Number: 16}} {
		got, rest, err := clientwire.CutPublishSlot("inbox.0-0-1." + text + "x-y~")
		if got != want || rest != "x-y~" || err != nil || string(got.Append(nil)) != text {
			t.Errorf("%q: got %+v (%q), %q and %v, want %+v", text, got, got.Append(nil), rest, err, want)
		}
	}
}

func TestPublishSlot_RejectsMalformedID(t *testing.T) {
	t.Parallel()
	for _, id := range []string{"=", "=1", "=1-2-3", "=1-2-0-", "=g-2-3-", "=1--3-", "=1-100000000-3-"} {
		if _, _, err := clientwire.CutPublishSlot(id); protocol.CodeOf(err) != protocol.CodeInvalidArgs {
			t.Errorf("%q: got %v, want INVALID_ARGS", id, err)
		}
	}
}
