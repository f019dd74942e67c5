package remote

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/storage/message"
)

func TestRetryState_KeepsBinarySpanReferences(t *testing.T) {
	run(t, func(f *fixture) {
		const spans = "\x00\x80\xfe"
		f.addQueue("q")
		f.deliver(own(1))
		f.Return(f.shard.entry, message.Meta{Attempt: 2, Spans: spans})
		f.advance(0)
		f.failOver()
		f.addQueue("q")
		f.deliver(own(1))
		got, _ := f.TraceState(f.shard.entry)
		want(f, "spans after a failover", got, spans)
	})
}
