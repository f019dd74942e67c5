package client

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// resenderFixture drives a resender with the messages of one producer to one destination.
type resenderFixture struct {
	*resender

	t       *testing.T
	from    *producer
	calls   map[string]*call
	names   map[uint64]string // by sequence number
	sent    []string          // "b" or "b after a", with the prefix "no id: " if it applies
	sendErr error
}

func testResender(t *testing.T, test func(f *resenderFixture)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		f := &resenderFixture{t: t, from: &producer{id: "inbox"}, calls: make(map[string]*call), names: make(map[uint64]string)}
		f.resender = &resender{
			publish: f.record, expiry: time.Time.UnixMilli,
			pipelines: make(map[pipelineKey]*pipeline), slots: new(publishSlots), slotsFull: make(map[string]time.Time),
		}
		test(f)
	})
}

func (f *resenderFixture) record(_ *call, m *nats.Msg) error {
	stamp, err := clientwire.ParsePublishStamp(m.Reply)
	if err := errors.Join(err, f.sendErr); err != nil {
		return err
	}
	text := string(m.Data)
	f.names[stamp.Sequence] = text
	if stamp.Previous != 0 {
		text = fmt.Sprintf("%s after %s", text, f.names[stamp.Previous])
	}
	if slot, _, _ := clientwire.CutPublishSlot(m.Reply); slot.Number == 0 {
		text = "no id: " + text
	}
	f.sent = append(f.sent, text)
	return nil
}

func (f *resenderFixture) start(names string) {
	f.t.Helper()
	for name := range strings.FieldsSeq(names) {
		f.calls[name] = &call{number: uint64(len(f.calls)), since: time.Now(), attempts: &attempts{msg: &nats.Msg{Data: []byte(name)}}}
		if err := f.add(f.from, "q", f.calls[name]); err != nil {
			f.t.Fatal(err)
		}
	}
}

// reply answers the latest attempts of the named calls.
func (f *resenderFixture) reply(names string, err error) {
	for name := range strings.FieldsSeq(names) {
		if c := f.calls[name]; err == nil || !f.retries(c, c.attempts.msg.Reply, err) {
			_ = f.finish(c, err)
		}
	}
}

func (f *resenderFixture) probeAfter(d time.Duration) map[*call]error {
	time.Sleep(d) //nolint:forbidigo // advances the fake clock of synctest
	_, hopeless := f.probe(time.Now())
	return hopeless
}

func (f *resenderFixture) wantSent(want ...string) {
	f.t.Helper()
	if !slices.Equal(f.sent, want) {
		f.t.Errorf("got attempts %q, want %q", f.sent, want)
	}
	f.sent = nil
}

func TestResender_RepeatsOldestThenRestInOrder(t *testing.T) {
	for name, fail := range map[string]func(*resenderFixture){
		"no reply":        func(f *resenderFixture) { f.probeAfter(resendInterval) },
		"refused":         func(f *resenderFixture) { f.reply("b c", errNoRouter); f.probeAfter(0) },
		"connection lost": func(f *resenderFixture) { f.connectionLost(time.Now()); f.probeAfter(0) },
	} {
		t.Run(name, func(t *testing.T) {
			testResender(t, func(f *resenderFixture) {
				f.start("a b c")
				f.reply("a", nil)
				f.probeAfter(resendInterval / 2)
				f.wantSent("a", "b after a", "c after b")
				fail(f)
				f.start("d")
				f.wantSent("b")
				f.reply("b", nil)
				f.start("e")
				f.wantSent("c", "d after c", "e after d")
				f.reply("c d e", nil)
				if len(f.pipelines) != 0 {
					f.t.Errorf("got %d pipelines after the last reply, want 0", len(f.pipelines))
				}
			})
		})
	}
}

func TestResender_WaitsLongerForLargeMessage(t *testing.T) {
	testResender(t, func(f *resenderFixture) {
		f.start(strings.Repeat("x", 1<<20))
		for second, want := range []int{1, 1, 1, 2} {
			f.probeAfter(time.Second)
			if len(f.sent) != want {
				f.t.Errorf("got %d attempts after %d s, want %d", len(f.sent), second+1, want)
			}
		}
	})
}

func TestResender_ErrorStatesWhetherMessageMayBeStored(t *testing.T) {
	testResender(t, func(f *resenderFixture) {
		f.start("unknown refused")
		f.probeAfter(resendInterval)
		f.reply("unknown refused", errNoRouter)
		f.start("held")
		f.sendErr = nats.ErrReconnectBufExceeded
		for name, want := range map[string]protocol.Code{"unknown": protocol.CodeTimeout, "refused": protocol.CodeUnavailable, "held": protocol.CodeUnavailable} {
			if got := f.finish(f.calls[name], errReplyLost); protocol.CodeOf(got) != want {
				f.t.Errorf("%s: got %v, want %s", name, got, want)
			}
		}
	})
}

func TestResender_QuotaErrorStopsOnlyABatch(t *testing.T) {
	quota := protocol.Errorf(protocol.CodeQuotaExceeded, "full")
	for _, isBatch := range []bool{false, true} {
		testResender(t, func(f *resenderFixture) {
			if isBatch {
				f.from.failed = make(map[string]bool)
			}
			f.start("a b")
			f.reply("b", errNoRouter)
			f.start("c")
			f.wantSent("a", "b after a")
			f.reply("a", quota)
			if !isBatch {
				f.wantSent("b", "c after b")
				return
			}
			if got := f.probeAfter(0); len(got) != 2 {
				f.t.Errorf("got %d failed calls, want 2", len(got))
			}
			f.wantSent()
		})
	}
}

func TestResender_OmitsIDWithoutRoomAndThenNeverDuplicates(t *testing.T) {
	testResender(t, func(f *resenderFixture) {
		f.start("a b")
		f.reply("a", protocol.Errorf(protocol.CodeLimitExceeded, "no room"))
		f.reply("b", errNoRouter)
		f.probeAfter(0)
		f.reply("a", nil)
		f.probeAfter(resendInterval)
		f.wantSent("a", "b after a", "no id: a", "no id: b")
		if got := f.connectionLost(time.Now()); len(got) != 1 {
			f.t.Errorf("got %d lost calls, want 1", len(got))
		}
	})
}

func TestResender_DoesNotRepeatUnsafely(t *testing.T) {
	testResender(t, func(f *resenderFixture) {
		f.start("overtaken stored")
		f.reply("overtaken", errNoRouter)
		f.reply("stored", nil)
		if got := f.probeAfter(0)[f.calls["overtaken"]]; !errors.Is(got, errNoRouter) {
			f.t.Errorf("got %v for a message that a later one overtook, want its refusal", got)
		}
		f.wantSent("overtaken", "stored after overtaken")
	})
	testResender(t, func(f *resenderFixture) {
		f.start("old")
		f.probeAfter(clientwire.PublishRetryWindow)
		f.wantSent("old")
	})
}

func TestResender_KeepsSlotUntilResult(t *testing.T) {
	testResender(t, func(f *resenderFixture) {
		f.start("a b")
		f.reply("a", nil)
		f.start("c")
		f.probeAfter(resendInterval)
		f.wantSent("a", "b after a", "c after b", "b")
		for name, want := range map[string]clientwire.PublishSlot{"a": {Number: 1}, "b": {Index: 1, Number: 1}, "c": {Number: 2}} {
			want.Session = f.slots.session
			if got, _, _ := clientwire.CutPublishSlot(f.calls[name].attempts.msg.Reply); got != want {
				f.t.Errorf("%s: got slot %+v, want %+v", name, got, want)
			}
		}
	})
}

func TestResender_DenialCoversOnlyAttemptsOnItsConnection(t *testing.T) {
	testResender(t, func(f *resenderFixture) {
		deny := func(name string, want protocol.Code) {
			f.calls[name].denied = true
			if got := f.finish(f.calls[name], protocol.Errorf(protocol.CodeForbidden, "denied")); protocol.CodeOf(got) != want {
				f.t.Errorf("%s: got %v, want %s", name, got, want)
			}
		}
		f.start("slow")
		f.probeAfter(resendInterval)
		f.wantSent("slow", "slow")
		deny("slow", protocol.CodeForbidden)

		f.start("interrupted")
		f.connectionLost(time.Now())
		f.probeAfter(0)
		f.wantSent("interrupted", "interrupted")
		deny("interrupted", protocol.CodeTimeout)
	})
}

// A repetition would name no predecessor, so the router would store it.
func TestResender_DoesNotRepeatChainAfterRefusal(t *testing.T) {
	testResender(t, func(f *resenderFixture) {
		f.from.isChain, f.from.failed = true, make(map[string]bool)
		f.start("a b c")
		f.wantSent("a", "b after a", "c after b")
		f.reply("c", errNoRouter)
		f.reply("b", protocol.Errorf(protocol.CodeInvalidArgs, "invalid"))
		f.reply("a", nil)
		if hopeless := f.probeAfter(resendInterval); len(hopeless) != 1 || hopeless[f.calls["c"]] == nil {
			f.t.Errorf("got the failures %v, want that of c", hopeless)
		}
		f.wantSent()
	})
}
