package natsserver_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/nats/natsserver"
)

func TestWatch_FailsAfterWriteError(t *testing.T) {
	for name, fail := range map[string]func(t *testing.T, s *natsserver.Server){
		"logged by Raft": func(_ *testing.T, s *natsserver.Server) {
			s.LogErrorf("RAFT [a - b] Critical write error: %v", os.ErrClosed)
		},
		"not logged": failWriteSilently,
	} {
		t.Run(name, func(t *testing.T) {
			s, err := natsserver.Start(t.Context(), natsserver.Options{DataDir: t.TempDir(), InProcessOnly: true})
			if err != nil {
				t.Fatal(err)
			}
			defer s.Stop(t.Context())
			fail(t, s)
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			if err := s.Watch(ctx.Done()); !errors.Is(err, natsserver.ErrStore) || s.UnreadyReason() == "" {
				t.Errorf("got %v and the unready reason %q, want ErrStore and a reason", err, s.UnreadyReason())
			}
		})
	}
}

func TestLogger_StopsReplicaOnlyAfterWriteError(t *testing.T) {
	s, err := natsserver.Start(t.Context(), natsserver.Options{DataDir: t.TempDir(), InProcessOnly: true})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Stop(t.Context())
	continuesAfterApplyError := func() (continues bool) {
		var replica sync.WaitGroup
		replica.Go(func() {
			s.LogErrorf("Error applying stream entries to '%s > %s': %v", "$G", "WAYBILL_TEST", syscall.ENOSPC)
			continues = true
		})
		replica.Wait()
		return continues
	}
	before := continuesAfterApplyError()
	s.LogErrorf("Filestore [WAYBILL_TEST] Critical write error: %v", syscall.ENOSPC)
	if after := continuesAfterApplyError(); !before || after {
		t.Errorf("the replica continued before the write error: %t, and after it: %t; want true and false", before, after)
	}
}

// failWriteSilently fills the first block of a stream whose second block cannot be created.
func failWriteSilently(t *testing.T, s *natsserver.Server) {
	t.Helper()
	s.DiscardLog()
	nc, err := nats.Connect("", nats.InProcessServer(s.InProcess()))
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()
	js, _ := jetstream.New(nc)
	_, err = js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "WAYBILL_TEST", Subjects: []string{"test"}})
	if err := errors.Join(err, os.Mkdir(filepath.Join(s.JetStream().StoreDir, "$G", "streams", "WAYBILL_TEST", "msgs", "2.blk"), 0o700)); err != nil {
		t.Fatal(err)
	}
	for range 3 { // the server does not reply to a write that fails
		if err := errors.Join(nc.Publish("test", make([]byte, 5<<20)), nc.Flush()); err != nil {
			t.Fatal(err)
		}
	}
}
