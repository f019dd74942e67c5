package history

import (
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
)

func TestCatalog_FollowsChangesAfterItsPreload(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.move(f.prepare(shop, nil, entry("a", 0)))
	f.move(f.prepare(shop, nil, entry("b", 2)))
	f.move(f.prepare(shop, nil, entry("c", 4)))
	preload, err := ledger.NewPreload(meshtest.Context(t), f.conn, shardmap.StreamName("router", 0), shardName, nil)
	must(t, err)

	f.now.Store(25 * hourMs)
	f.commit((*Archive).Expire)
	f.awaitBatches(2)
	f.commit(func(a *Archive) { a.Prune(nil, 3*hourMs, 48*time.Hour) })
	f.move(f.prepare(shop, nil, entry("d", 25)))
	var want wire.Usage
	f.commit(func(a *Archive) { want = a.Usage() })

	f = f.takeOverWith(preload)
	f.wantKeys("bcd", "cd")
	f.commit(func(a *Archive) {
		if a.Usage() != want || a.Len() != 3 || a.NextExpiry() != 26*hourMs {
			t.Errorf("got the usage %+v, %d items and the expiry %d, want %+v, 3 and %d", a.Usage(), a.Len(), a.NextExpiry(), want, 26*hourMs)
		}
	})
}
