package router_test

import (
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/pkg/x/frame"
)

// smallFrames is a NATS max_payload with which an ordinary commit holds less than 42 KiB.
const smallFrames = 84 << 10

func (f *fixture) jetStream() jetstream.JetStream {
	f.Helper()
	js, err := jetstream.New(f.nc)
	f.must(err)
	return js
}

// readLog returns the frames (one stream message per commit) of a router that has one shard.
func (f *fixture) readLog() (frames []*jetstream.RawStreamMsg) {
	f.Helper()
	stream, err := f.jetStream().Stream(f.timeoutContext(), shardmap.StreamName("router", 0))
	f.must(err)
	info := stream.CachedInfo()
	for seq := uint64(1); seq <= info.State.LastSeq; seq++ {
		m, err := stream.GetMsg(f.timeoutContext(), seq)
		f.must(err)
		frames = append(frames, m)
	}
	return frames
}

// restoreLog creates the router's stream with the given frames, as after a crash.
func (f *fixture) restoreLog(frames []*jetstream.RawStreamMsg) {
	f.Helper()
	js := f.jetStream()
	_, err := layout.Open(f.timeoutContext(), js, layout.Options{Service: "router", Shards: 1})
	f.must(err)
	for _, m := range frames {
		header := m.Header
		header.Del(jetstream.ExpectedLastSubjSeqHeader)
		_, err := js.PublishMsg(f.timeoutContext(), &nats.Msg{Subject: m.Subject, Header: header, Data: m.Data})
		f.must(err)
	}
}

func TestFollowUps_AreStoredWithTheirAcknowledgmentOrNotAtAll(t *testing.T) {
	t.Parallel()
	const count = 12
	followUps := make([]frame.FollowUp, count)
	for i := range followUps { // together, they exceed an ordinary commit
		followUps[i] = frame.FollowUp{Route: "item", Body: make([]byte, smallFrames/2/count)}
	}
	f := newFixtureWithMaxPayload(t, smallFrames)
	f.startRouter("a", withOneShard)
	p := f.startSilentWorker("first")
	f.mustPublish("first")
	first := p.next()
	before := len(f.readLog())
	p.finish(first, nil, followUps...)
	f.await("the follow-ups", func() bool { return f.queue("item").Ready == count })
	frames := f.readLog()

	for cut := before + 1; cut <= len(frames); cut++ {
		f := newFixtureWithMaxPayload(t, smallFrames)
		f.restoreLog(frames[:cut])
		f.startRouter("b", withOneShard)
		got := [2]int64{f.queue("first").Ready, f.queue("item").Ready}
		if got != [2]int64{1, 0} && got != [2]int64{0, count} || cut == len(frames) && got[1] == 0 {
			t.Errorf("crash after commit %d of %d: got %d parents and %d follow-ups, want the parent or all %d follow-ups", cut, len(frames), got[0], got[1], count)
		}
	}
}
