//go:build !no_artemis

package artemis

import (
	"errors"
	"log/slog"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/go-stomp/stomp/v3/frame"

	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

// recordingSink records the broker IDs of the dispatched messages.
type recordingSink struct {
	driver.Sink
	got []string
}

func (s *recordingSink) Arrived(_ driver.Session, all []driver.Delivery) {
	for _, d := range all {
		s.got = append(s.got, d.BrokerID)
	}
}

func TestScreen_KeepsOrderAcrossFailedListing(t *testing.T) {
	t.Parallel()
	for fifo, want := range map[bool][2][]string{
		true:  {{"1"}, {"1", "2", "4"}},
		false: {{"1", "4"}, {"1", "4", "2"}},
	} {
		b, sink := &Broker{}, &recordingSink{}
		b.Log = slog.New(slog.DiscardHandler)
		x := newSession(&consumer{shard: &shardConn{b: b}, handle: &queueHandle{address: "q"}, sink: sink}, nil, fifo)
		x.window, x.credit = 10, 1<<20
		x.deliver(frame.New(frame.MESSAGE, frame.ContentLength, "0", frame.MessageId, "c,1"))
		x.deliver(frame.New(frame.MESSAGE, frame.MessageId, "c,2"))
		x.deliver(frame.New(frame.MESSAGE, frame.MessageId, "c,3"))
		x.deliver(frame.New(frame.MESSAGE, frame.ContentLength, "0", frame.MessageId, "c,4"))

		failure := errors.New("no listing")
		x.release(3, nil, failure)
		if !slices.Equal(sink.got, want[0]) || !errors.Is(x.screenErr(), failure) {
			t.Errorf("FIFO %v, after a failure: got %v and the error %v, want %v", fifo, sink.got, x.screenErr(), want[0])
		}
		x.release(len(x.screen.waiting), map[string]string{"2": typeText, "3": typeMap, "4": typeBytes}, nil)
		if warning := unreadableError("q", "3", reasonMap).Error(); !slices.Equal(sink.got, want[1]) || !slices.Equal(b.Warnings(), []string{warning}) {
			t.Errorf("FIFO %v: got %v and the warnings %q, want %v and %q", fifo, sink.got, b.Warnings(), want[1], warning)
		}
	}
}

// newScreenedSession returns a session that has received n external text messages with the given headers.
func newScreenedSession(fifo bool, n, size int, headers ...string) (x *session, types map[string]string) {
	b, types := &Broker{}, make(map[string]string)
	b.Log = slog.New(slog.DiscardHandler)
	x = newSession(&consumer{shard: &shardConn{b: b}, handle: &queueHandle{address: "q"}, sink: &recordingSink{}}, nil, fifo)
	x.window, x.credit = 10, 1<<30
	for i := range n {
		f := frame.New(frame.MESSAGE, append([]string{frame.MessageId, "c," + strconv.Itoa(i)}, headers...)...)
		f.Body, types[strconv.Itoa(i)] = make([]byte, size), typeMap
		x.deliver(f)
	}
	return x, types
}

func TestScreen_ReportsThatKeptMessagesStopTheQueue(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		fifo    bool
		n, size int
		want    bool
	}{{false, maxKept, 1, false}, {false, maxKept + 1, 1, true}, {true, maxKept + 1, 1, false}, {true, 1, fifoWindowBytes, true}} {
		x, types := newScreenedSession(c.fifo, c.n, c.size)
		x.release(c.n, types, nil)
		got := strings.Join(x.c.shard.b.Warnings(), "\n")
		if strings.Contains(got, "can stop all later ones") != c.want || !strings.Contains(got, unreadableError("q", "0", reasonMap).Error()) {
			t.Errorf("%+v: got the warning %q", c, got)
		}
	}
}

func TestScreen_SkipsNonFinitePropertyAfterFailedListing(t *testing.T) {
	t.Parallel()
	x, _ := newScreenedSession(false, 2, 1, "ratio", "NaN")
	x.release(2, nil, errors.New("no listing"))
	const condition = `("ratio" > 1.7976931348623157E+308 OR "ratio" < -1.7976931348623157E+308)`
	const want = "(" + condition + " IS NULL OR NOT " + condition + ")"
	if len(x.renew) != 1 {
		t.Fatal("got no new rules, want one")
	}
	if got := (<-x.renew).selector(); got != want {
		t.Errorf("got the selector %s, want %s", got, want)
	}
}
