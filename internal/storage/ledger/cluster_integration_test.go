//go:build integration

package ledger_test

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/storage/jslog/jslogtest"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
)

// TestCommit_SurvivesLeaderChanges repeatedly changes the leader of a replicated stream under load.
// Every acknowledged publish must be stored exactly once.
func TestCommit_SurvivesLeaderChanges(t *testing.T) {
	servers := jslogtest.RunCluster(t)
	nc := jslogtest.ConnectWithRetry(t, servers[0].ClientURL())
	jslogtest.MakeReplicatedStream(t, nc)
	l := openLedger(t, nc, "test-00")
	load := startPublishing(l)
	for range 4 {
		n := len(l.acceptedIDs())
		l.until(t, "publishes", func() bool { return l.commits(ledger.KindAccept) >= n+50 })
		stepDown(t, nc)
	}
	n := len(l.acceptedIDs())
	l.until(t, "publishes", func() bool { return l.commits(ledger.KindAccept) >= n+50 })
	load.end()
	l.stop()
	l.reopenAndCheck(nc, l.acceptedIDs())
}
