package ledger_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/jswait"
	"github.com/waybill-mq/waybill/internal/storage/jslog/jslogtest"
)

// stepDown makes the stream's leader step down. It retries because the reply can be lost in the
// leader change.
func stepDown(t *testing.T, nc *nats.Conn) {
	t.Helper()
	for ctx := t.Context(); ; {
		attempt, stop := context.WithTimeout(ctx, 3*time.Second)
		_, err := nc.RequestWithContext(attempt, "$JS.API.STREAM.LEADER.STEPDOWN."+jslogtest.StreamName, nil)
		stop()
		switch {
		case err == nil, errors.Is(err, nats.ErrNoResponders):
			return
		case ctx.Err() != nil:
			t.Fatal(err)
		}
	}
}

// Without the subscription, an epoch record that a leader drops as it steps down delays Open by 5 s.
func TestOpen_WatchesElectionsDuringRecovery(t *testing.T) {
	server := jslogtest.RunServer(t, t.TempDir())
	nc := jslogtest.Connect(t, server.ClientURL())
	jslogtest.MakeStream(t, nc)
	awaitAndRestore := jslogtest.DropWrites(t, nc, jslogtest.StreamName)
	opened := make(chan error, 1)
	go func() {
		_, err := tryOpen(t, nc, "test-00")
		opened <- err
	}()
	awaitAndRestore()
	elections := jswait.ElectionSubject(jslogtest.StreamName)
	if !server.GlobalAccount().SubscriptionInterest(elections) {
		t.Errorf("recovery has no subscription to %s", elections)
	}
	if err := errors.Join(nc.Publish(elections, nil), <-opened); err != nil {
		t.Fatal(err)
	}
}
