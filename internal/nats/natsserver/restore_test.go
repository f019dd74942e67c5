package natsserver_test

import (
	"errors"
	"log/slog"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/natsserver"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

func TestRestore_IsServedOnlyOnceFinished(t *testing.T) {
	dir, errInterrupted := t.TempDir(), errors.New("interrupted")
	restore := func(result error) error {
		return natsserver.Restore(t.Context(), dir, true, slog.New(slog.DiscardHandler), func(*nats.Conn) error { return result })
	}
	start := func() protocol.Code {
		_, err := natsserver.Start(t.Context(), natsserver.Options{DataDir: dir, Port: -1})
		return protocol.CodeOf(err)
	}
	if err := restore(errInterrupted); !errors.Is(err, errInterrupted) {
		t.Fatalf("got %v, want the error of fill", err)
	}
	if got := start(); got != protocol.CodeConflict {
		t.Fatalf("starting on an unfinished restore: got %q, want CONFLICT", got)
	}
	if err := restore(nil); err != nil {
		t.Fatalf("repeating the restore: %v", err)
	}
	if got := start(); got != protocol.CodeForbidden {
		t.Errorf("starting without authentication: got %q, want FORBIDDEN", got)
	}
	if err := restore(nil); protocol.CodeOf(err) != protocol.CodeConflict {
		t.Errorf("restoring over a finished restore: got %v, want CONFLICT", err)
	}
}
