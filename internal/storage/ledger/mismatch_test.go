package ledger_test

import (
	"errors"
	"log/slog"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/storage/jslog"
	"github.com/waybill-mq/waybill/internal/storage/jslog/jslogtest"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
)

// transferOne opens two ledgers, hands one new message over and closes them. It returns the number of
// messages in the receiver.
func transferOne(t *testing.T, nc *nats.Conn) (received int64) {
	t.Helper()
	from, to := openLedger(t, nc, "test-00"), openLedger(t, nc, "test-01")
	e := from.publish(1, "q")[0]
	from.do(func(l *ledger.Ledger) { l.Decide(e, "test-01", l.Meta(e), nil) })
	from.until(t, "the handover", func() bool { return from.commits(ledger.KindDone) == 1 })
	to.do(func(l *ledger.Ledger) { received, _ = l.Live() })
	from.stop()
	to.stop()
	return received
}

func TestHandoverCheck_RefusesAndRepairsOlderLedger(t *testing.T) {
	source := jslogtest.Connect(t, jslogtest.RunServer(t, t.TempDir()).ClientURL())
	jslogtest.MakeStream(t, source)
	readAll := func() []jslog.Message {
		frames, err := jslog.ReadFrames(t.Context(), source, jslogtest.StreamName, 1, 1<<20)
		if err != nil {
			t.Fatal(err)
		}
		return frames
	}
	transferOne(t, source)
	snapshot := uint64(len(readAll()))
	transferOne(t, source)

	for older, want := range map[string]int64{"test-00": 3, "test-01": 2} {
		t.Run(older, func(t *testing.T) {
			nc := jslogtest.Connect(t, jslogtest.RunServer(t, t.TempDir()).ClientURL())
			jslogtest.MakeStream(t, nc)
			for _, f := range readAll() { // The low watermarks lie within the snapshot, so they remain valid.
				if f.Seq > snapshot && strings.HasSuffix(f.Subject, older) {
					continue
				}
				if _, err := nc.Request(f.Subject, f.Data, testTimeout); err != nil {
					t.Fatal(err)
				}
			}
			check := func(acceptLoss bool) error {
				return ledger.HandoverCheck{
					Conn: nc, Streams: map[string]string{"test-00": jslogtest.StreamName, "test-01": jslogtest.StreamName},
					AcceptLoss: acceptLoss, Logger: slog.New(slog.DiscardHandler),
				}.Run(t.Context())
			}
			err := check(false)
			if got, ok := errors.AsType[*ledger.CorruptionError](err); !ok || got.Ledger != older {
				t.Fatalf("got %v, want a CorruptionError for %s", err, older)
			}
			if err := errors.Join(check(true), check(false)); err != nil {
				t.Fatalf("accepting the loss and checking again: got %v, want nil", err)
			}
			if got := transferOne(t, nc); got != want {
				t.Errorf("got %d messages in the receiver after a new handover, want %d", got, want)
			}
			if err := check(false); err != nil {
				t.Errorf("after a new handover: got %v, want nil", err)
			}
		})
	}
}

func TestRenewSecret_KeepsMessages(t *testing.T) {
	nc := jslogtest.Connect(t, jslogtest.RunServer(t, t.TempDir()).ClientURL())
	jslogtest.MakeStream(t, nc)
	publishOne := func() (secret ledger.Secret, messages int64) {
		l := openLedger(t, nc, "test-00")
		defer l.stop()
		l.publish(1, "q")
		l.do(func(l *ledger.Ledger) {
			secret = l.Secret()
			messages, _ = l.Live()
		})
		return secret, messages
	}
	old, _ := publishOne()
	if err := ledger.RenewSecret(t.Context(), nc, jslogtest.StreamName, "test-00"); err != nil {
		t.Fatal(err)
	}
	if secret, messages := publishOne(); secret == old || messages != 2 {
		t.Errorf("got %d messages and the same secret: %t; want 2 messages and a new secret", messages, secret == old)
	}
}

func TestHandoverCheck_ReportsMissingReceiver(t *testing.T) {
	source := jslogtest.Connect(t, jslogtest.RunServer(t, t.TempDir()).ClientURL())
	nc := jslogtest.Connect(t, jslogtest.RunServer(t, t.TempDir()).ClientURL())
	jslogtest.MakeStream(t, source)
	jslogtest.MakeStream(t, nc)
	transferOne(t, source)
	frames, err := jslog.ReadFrames(t.Context(), source, jslogtest.StreamName, 1, 1<<20)
	if err != nil {
		t.Fatal(err)
	}
	for _, m := range frames {
		if m.Subject != "wb.log.test.test-00" { // only the sender is restored
			continue
		}
		if _, err := nc.Request(m.Subject, m.Data, testTimeout); err != nil {
			t.Fatal(err)
		}
	}
	err = ledger.HandoverCheck{
		Conn: nc, Streams: map[string]string{"test-00": jslogtest.StreamName}, Logger: slog.New(slog.DiscardHandler),
	}.Run(t.Context())
	if got, ok := errors.AsType[*ledger.CorruptionError](err); !ok || got.Ledger != "test-01" {
		t.Errorf("got %v, want a CorruptionError for test-01", err)
	}
}
