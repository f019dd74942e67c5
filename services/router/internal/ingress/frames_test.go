package ingress

import (
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/frame"
)

const frameReply = "_INBOX_alice.p.frame-1"

func toShard(reply string, data []byte) *nats.Msg {
	return &nats.Msg{Subject: clientwire.ShardSubject(0, clientwire.PublishQueueSubject("run", "step")), Reply: reply, Data: data}
}

func TestFrame_HandlesEachPublishSeparately(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	data := frame.AppendPublish(nil, "1-0-99.a", nats.Header{protocol.HeaderDedup: {"once"}}, []byte("one"))
	data = frame.AppendPublish(data, "2-1-99.b", nats.Header{"Nats-Rollup": {"all"}}, []byte("two"))
	data = frame.AppendPublish(data, "3-2-99.c", nil, []byte("three"))
	f.receive(toShard(frameReply, data))
	clear(data) // the messages must not refer to the frame
	f.receive(toShard("_INBOX_alice.p.4-3-99.d", []byte("four")))

	f.expectRefusal("_INBOX_alice.p.2-1-99.b", protocol.CodeReservedHeader)
	if len(f.submitted) != 3 || len(f.rejected) != 1 || f.rejected[0] != 2 {
		t.Fatalf("got %d submitted publishes and the rejections %v, want 3 and [2]", len(f.submitted), f.rejected)
	}
	first, third, plain := f.submitted[0], f.submitted[1], f.submitted[2]
	if string(first.Message.Body) != "one" || first.Dedup != "once" || first.Reply != "_INBOX_alice.p.1-0-99.a" || first.Message.Publisher != "alice" {
		t.Errorf("got %+v, want the first publish, from alice", first)
	}
	if want := (clientwire.PublishStamp{Producer: "_INBOX_alice.p", Sequence: 3, Previous: 2, ExpiresMs: 99}); third.Stamp != want || third.Dedup != "" {
		t.Errorf("got stamp %+v and id %q, want %+v and none", third.Stamp, third.Dedup, want)
	}
	if !first.InFrame || !third.InFrame || plain.InFrame {
		t.Errorf("got InFrame %t, %t, %t, want it only for the first two", first.InFrame, third.InFrame, plain.InFrame)
	}
}

func TestFrame_InvalidFrameStoresNoMessage(t *testing.T) {
	t.Parallel()
	for name, second := range map[string]struct{ reply, body string }{
		"unsafe reply":      {reply: "2-1-99.b c"},
		"long reply":        {reply: "2-1-99." + strings.Repeat("b", 1024)},
		"repeated producer": {reply: "2-1-99.b", body: strings.Repeat("x", frame.MaxPublishesSize-50)},
		"oversize frame":    {reply: "2-1-99.b", body: strings.Repeat("x", frame.MaxPublishesSize)},
	} {
		f := newFixture(t)
		f.receive(toShard(frameReply, frame.AppendPublish(frame.AppendPublish(nil, "1-0-99.a", nil, nil), second.reply, nil, []byte(second.body))))
		f.expectRefusal(frameReply, protocol.CodeInvalidArgs)
		if len(f.submitted) != 0 {
			t.Errorf("%s: got %d submitted publishes, want 0", name, len(f.submitted))
		}
	}
}

func TestPublish_ChecksExecutionOnEveryPath(t *testing.T) {
	const reply = "_INBOX_eve.p.1-0-99.a"
	f := newFixture(t)
	plain := &nats.Msg{Subject: clientwire.PublishQueueSubject("run", "step"), Reply: reply}
	for _, m := range []*nats.Msg{
		plain,
		{Subject: "wb.v1.router.shard.router-00.pub.run.step", Reply: reply},
		toShard(reply, nil),
		toShard("_INBOX_eve.p.frame-1", frame.AppendPublish(nil, "1-0-99.a", nil, nil)),
	} {
		f.receive(m)
		f.expectRefusal(reply, protocol.CodeForbidden)
	}
	f.detach()
	f.receive(plain)
	f.expectRefusal(reply, protocol.CodeForbidden)
	if got := len(f.submitted) + len(f.rejected); got != 0 {
		t.Errorf("got %d publishes at the shard, want 0", got)
	}
}
