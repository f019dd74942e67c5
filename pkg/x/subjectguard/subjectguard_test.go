package subjectguard_test

import (
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/x/logthrottle"
	"github.com/waybill-mq/waybill/pkg/x/subjectguard"
)

func TestRequests_DropsReservedReplySubjects(t *testing.T) {
	t.Parallel()
	longest := strings.Repeat("x", subjectguard.MaxLength)
	for reply, want := range map[string]bool{
		"": true, "_INBOX.a.by=wb.1": true, "_R_.a.b": true, "wbx.replies": true, longest: true, longest + "x": false,
		"wb.log.router.router-00": false, "wb.v1.outcome.router-00.t": false, "wb.v2.x": false,
		"$JS.API.STREAM.DELETE.x": false, "$KV.WAYBILL_LEASES.router": false, "$SRV.PING": false, "$SYS.REQ.SERVER.PING": false,
	} {
		handled := false
		subjectguard.Requests(slog.New(slog.DiscardHandler), func(*nats.Msg) { handled = true })(&nats.Msg{Reply: reply})
		if handled != want {
			t.Errorf("reply subject %.40q: handled = %v, want %v", reply, handled, want)
		}
	}
}

func TestCalls_AcceptsOnlyCallReplySubjects(t *testing.T) {
	t.Parallel()
	for reply, want := range map[string]bool{
		"": true, "_CALL.alice.token": true, "_CALL.local.token": true,
		"_CALL.alice": false, "_CALL.alice.a.b": false, "_CALL.alice." + strings.Repeat("x", subjectguard.MaxLength): false,
		"_REPLY.alice.x": false, "_INBOX.a.b": false, "_INBOX_alice.a.b": false, "wb.v1.stats": false, "$SRV.PING.x": false,
	} {
		handled := false
		subjectguard.Calls(slog.New(slog.DiscardHandler), func(*nats.Msg) { handled = true })(&nats.Msg{Reply: reply})
		if handled != want {
			t.Errorf("reply subject %.40q: handled = %v, want %v", reply, handled, want)
		}
	}
}

func TestRequests_LimitsLogging(t *testing.T) {
	t.Parallel()
	var log strings.Builder
	handle := subjectguard.Requests(slog.New(slog.NewTextHandler(&log, nil)), nil)
	synctest.Test(t, func(*testing.T) { // the clock does not advance
		for range 1000 {
			handle(&nats.Msg{Reply: "$SRV.PING"})
		}
	})
	if got := strings.Count(log.String(), "\n"); got != logthrottle.Burst {
		t.Errorf("got %d log lines, want %d", got, logthrottle.Burst)
	}
}
