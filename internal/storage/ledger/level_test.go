package ledger_test

import (
	"errors"
	"log/slog"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/storage/jslog"
	"github.com/waybill-mq/waybill/internal/storage/jslog/jslogtest"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

func wantNewerFormat(t *testing.T, what string, err error) {
	t.Helper()
	_, corrupt := errors.AsType[*ledger.CorruptionError](err)
	if corrupt || protocol.CodeOf(err) != protocol.CodeUnsupported || !strings.Contains(err.Error(), "written by a newer version") {
		t.Errorf("%s: got %v, want UNSUPPORTED because a newer version wrote the log", what, err)
	}
}

func TestOpen_RefusesNewerLogEvenIfLossIsAccepted(t *testing.T) {
	for name, c := range map[string]struct {
		level format.Level
		kind  ledger.Kind
	}{"frame level": {format.Newest + 1, ledger.KindMetadata}, "record kind": {format.First, 200}} {
		t.Run(name, func(t *testing.T) {
			nc := jslogtest.Connect(t, jslogtest.RunServer(t, t.TempDir()).ClientURL())
			jslogtest.MakeStream(t, nc)
			l := openLedger(t, nc, "test-00")
			l.publish(3, "q")
			l.stop()
			log := jslog.New(nc, jslogtest.StreamName, "test-00", nil)
			newest, err := log.Newest(t.Context())
			frame, frameErr := ledger.FrameAfter(newest.Data, c.level, c.kind)
			last, appendErr := log.Append(t.Context(), newest.Seq, frame)
			if err := errors.Join(err, frameErr, appendErr); err != nil {
				t.Fatal(err)
			}
			for _, acceptLoss := range []bool{false, true} {
				_, err := tryOpen(t, nc, "test-00", func(o *ledger.Options) { o.AcceptLoss = acceptLoss })
				wantNewerFormat(t, "Open", err)
				wantNewerFormat(t, "HandoverCheck", ledger.HandoverCheck{
					Conn: nc, Streams: map[string]string{"test-00": jslogtest.StreamName}, AcceptLoss: acceptLoss, Logger: slog.New(slog.DiscardHandler),
				}.Run(t.Context()))
			}
			if newest, err := log.Newest(t.Context()); err != nil || newest.Seq != last {
				t.Errorf("got the last sequence %d, %v, want %d", newest.Seq, err, last)
			}
		})
	}
}

func TestLedger_WritesNewKindOnlyAfterFinalize(t *testing.T) {
	nc := jslogtest.Connect(t, jslogtest.RunServer(t, t.TempDir()).ClientURL())
	jslogtest.MakeStream(t, nc)
	next := format.Newest + 1
	gate := format.NewGate(format.Build{Oldest: format.Newest, Newest: next, Features: []format.Requirement{{Feature: "new", Level: next}}})
	// put opens the ledger, which fails if the previous call has written anything of the next level.
	put := func(level format.Level) (err error) {
		l := openLedger(t, nc, "test-00", func(o *ledger.Options) { o.Gate = gate })
		defer l.stop()
		gate.Set(level)
		l.publish(1, "q")
		l.do(func(led *ledger.Ledger) {
			led.SetFeature(ledger.KindMetadata, "new")
			err = led.PutMetadata("key", []byte("value"), nil)
		})
		return err
	}
	if err := put(format.Newest); protocol.CodeOf(err) != protocol.CodeUnsupported {
		t.Errorf("before finalizing: got %v, want UNSUPPORTED", err)
	}
	if err := put(next); err != nil {
		t.Errorf("after finalizing: got %v, want no error", err)
	}
	_, err := tryOpen(t, nc, "test-00")
	wantNewerFormat(t, "Open by the older build", err)
}

func TestReplace_SurvivesRestart(t *testing.T) {
	nc := jslogtest.Connect(t, jslogtest.RunServer(t, t.TempDir()).ClientURL())
	jslogtest.MakeStream(t, nc)
	l := openLedger(t, nc, "test-00")
	e := l.publish(1, "q")[0]
	edited := &message.Message{ID: e.ID, Body: []byte("new"), Edits: 1, Original: []byte("old")}
	for _, want := range []protocol.Code{"", protocol.CodeConflict} {
		l.do(func(led *ledger.Ledger) {
			if err := led.Replace(e, edited, message.Meta{}, nil); protocol.CodeOf(err) != want {
				t.Errorf("got %v, want %q", err, want)
			}
		})
	}
	l.stop()
	openLedger(t, nc, "test-00").do(func(led *ledger.Ledger) {
		if q := led.Queue("q"); q.Live != 1 || q.Bytes != int64(edited.Size()) || q.Counters.Get(ledger.Published) != 1 {
			t.Errorf("got %+v, want one published message of %d bytes", q, edited.Size())
		}
	})
}

func TestSetCanceledBy_RecordsOperator(t *testing.T) {
	const want = "alice"
	nc := jslogtest.Connect(t, jslogtest.RunServer(t, t.TempDir()).ClientURL())
	jslogtest.MakeStream(t, nc)
	l := openLedger(t, nc, "test-00")
	e := l.publish(1, "q")[0]
	l.do(func(led *ledger.Ledger) {
		led.Settle(e, ledger.Discarded, nil)
		led.SetCanceledBy(e, "alice")
	})
	l.stop()
	histories, _, err := ledger.Search(t.Context(), nc, []string{jslogtest.StreamName}, e.ID)
	if err != nil || len(histories) != 1 {
		t.Fatalf("got %d histories and %v, want one", len(histories), err)
	}
	if got := histories[0]; got.FinalState != ledger.Discarded || got.SettledBy.Name != want {
		t.Errorf("got %+v, want a message discarded by %q", got, want)
	}
}
