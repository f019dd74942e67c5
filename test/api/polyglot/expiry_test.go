//go:build integration

package polyglot_test

import (
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestPublish_ExpiresMessages(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	forEachLanguage(t, func(t *testing.T, l *language) {
		m := m.For(t)
		d := l.start(t, m.URL, nil)
		message := object{"to": queue(l.name, "jobs"), "data": "x"}
		past := time.Now().Add(-time.Hour).UnixMilli()
		for _, expiry := range []object{
			{"ttl_ms": time.Hour.Milliseconds()}, {"expires_at_ms": time.Now().Add(time.Hour).UnixMilli()}, {"ttl_ms": 1}, {"expires_at_ms": past},
		} {
			d.must("publish", with(message, expiry))
		}
		harness.Await(t, "two of four messages to expire without a worker", func() bool {
			q := m.Queue(l.name, "jobs")
			return q.Ready == 2 && q.Counters[wire.CountExpiredUnstarted] == 2
		})
		for _, invalid := range []object{{"ttl_ms": -1}, {"ttl_ms": 1, "expires_at_ms": past}, {"delay_ms": 5000, "expires_at_ms": past}} {
			d.mustFail(protocol.CodeInvalidArgs, "publish", with(message, invalid))
		}
	})
}
