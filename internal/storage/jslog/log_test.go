package jslog_test

import (
	"bytes"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/nats/jswait"
	"github.com/waybill-mq/waybill/internal/storage/jslog"
	"github.com/waybill-mq/waybill/internal/storage/jslog/jslogtest"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func connect(t *testing.T) *nats.Conn {
	t.Helper()
	return jslogtest.Connect(t, jslogtest.RunServer(t, t.TempDir(), func(o *server.Options) { o.SyncAlways = false }).ClientURL())
}

// twoLogs returns two logs that share a stream. The first has the sequences 1, 3 and 5, and the
// second has 2 and 4.
func twoLogs(t *testing.T) (nc *nats.Conn, odd, even *jslog.Log) {
	t.Helper()
	nc = connect(t)
	jslogtest.MakeStream(t, nc)
	odd, even = jslog.New(nc, jslogtest.StreamName, "test-00", nil), jslog.New(nc, jslogtest.StreamName, "test-01", nil)
	for i, log := range []*jslog.Log{odd, even, odd, even, odd} {
		_, err := log.Append(t.Context(), uint64(max(i-1, 0)), []byte{byte(i + 1)})
		must(t, err)
	}
	return nc, odd, even
}

func TestAppend_RejectsStaleSequence(t *testing.T) {
	t.Parallel()
	_, log, _ := twoLogs(t)
	for _, expected := range []uint64{0, 3, 6} {
		_, err := log.Append(t.Context(), expected, nil)
		if fenced, ok := errors.AsType[*jslog.FencedError](err); !ok || fenced.Last != 5 {
			t.Errorf("after %d: got %v, want a FencedError with sequence 5", expected, err)
		}
	}
	if got, err := log.Newest(t.Context()); err != nil || got.Seq != 5 || !bytes.Equal(got.Data, []byte{5}) {
		t.Errorf("got newest frame %v, %v, want frame 5", got, err)
	}
}

func TestRead_ReturnsOwnFramesInRange(t *testing.T) {
	t.Parallel()
	nc, log, _ := twoLogs(t)
	for _, c := range []struct {
		from, stopAt uint64
		n            int
		want         []byte
	}{
		{from: 1, n: 10, want: []byte{1, 3, 5}},
		{from: 2, n: 1, want: []byte{3}},
		{from: 1, n: 10, stopAt: 3, want: []byte{1, 3}},
		{from: 6, n: 10},
	} {
		var got []byte
		must(t, log.Read(t.Context(), c.from, c.n, func(f jslog.Frame) bool { got = append(got, f.Data...); return f.Seq != c.stopAt }))
		if !bytes.Equal(got, c.want) {
			t.Errorf("%+v: got %v", c, got)
		}
	}
	var got []byte
	must(t, jslog.Scan(t.Context(), nc, jslogtest.StreamName, func(f jslog.Frame) bool { got = append(got, f.Data...); return true }))
	if want := []byte{1, 2, 3, 4, 5}; !bytes.Equal(got, want) {
		t.Errorf("Scan: got %v, want %v", got, want)
	}
}

// A replica that was frozen or cut off replies "not found" for the frames that it has missed.
func TestRead_ReturnsFramesThatReplicaLacks(t *testing.T) {
	t.Parallel()
	nc, log, _ := twoLogs(t)
	js, err := jetstream.New(nc)
	must(t, err)
	stream, err := js.Stream(t.Context(), jslogtest.StreamName)
	must(t, err)
	config := stream.CachedInfo().Config
	config.AllowDirect = false
	_, err = js.UpdateStream(t.Context(), config)
	must(t, err)
	_, err = nc.Subscribe("$JS.API.DIRECT.GET."+jslogtest.StreamName, func(m *nats.Msg) {
		_ = m.RespondMsg(&nats.Msg{Header: nats.Header{"Status": {"404"}}})
	})
	must(t, err)

	var got []byte
	must(t, log.Read(t.Context(), 2, 10, func(f jslog.Frame) bool { got = append(got, f.Data...); return true }))
	if want := []byte{3, 5}; !bytes.Equal(got, want) {
		t.Errorf("got frames %v, want %v", got, want)
	}
}

func TestPurge_IsNotReportedAsLoss(t *testing.T) {
	t.Parallel()
	nc, _, even := twoLogs(t)
	must(t, jslog.Purge(t.Context(), nc, jslogtest.StreamName, 3))
	for name, want := range map[string]uint64{"test-00": 3, "test-01": 3, "test-02": 0, "absent-00": 0} {
		if got, err := jslog.OldestStored(t.Context(), nc, jslogtest.StreamName, name); err != nil || got != want {
			t.Errorf("OldestStored(%s) = %d, %v, want %d", name, got, err, want)
		}
	}
	// A purge never removes a log's newest frame. For a log with no frame (after = 0), Missing
	// therefore reports the sequence before the stream's first one as possibly lost.
	for after, want := range map[uint64][]uint64{4: nil, 0: {2}} {
		if got, err := even.Missing(t.Context(), after); err != nil || !slices.Equal(got, want) {
			t.Errorf("Missing(%d) = %v, %v, want %v", after, got, err, want)
		}
	}
}

func TestPublish_ReportsOnlyLatestResult(t *testing.T) {
	t.Parallel()
	nc, _, _ := twoLogs(t)
	posts := make(chan func(), 2)
	log := jslog.New(nc, jslogtest.StreamName, "test-00", func(f func()) { posts <- f })
	_, err := nc.Subscribe(log.AckSubject(), log.HandleAck)
	must(t, err)
	var got []uint64
	for _, expected := range []uint64{5, 6} {
		log.Publish(expected, nil, func(seq uint64, err error) { must(t, err); got = append(got, seq) })
	}
	(<-posts)()
	(<-posts)()
	if !slices.Equal(got, []uint64{7}) || log.ConnectionLost() {
		t.Errorf("got results %v and connection lost %t, want [7] and false", got, log.ConnectionLost())
	}
	nc.Close()
	log.Publish(7, nil, func(_ uint64, failure error) { err = failure })
	(<-posts)()
	if !errors.Is(err, nats.ErrConnectionClosed) || !log.ConnectionLost() {
		t.Errorf("got %v and connection lost %t, want a closed connection", err, log.ConnectionLost())
	}
}

// The test's subscription receives the writes and never replies, like a leader that has stepped down.
func TestHandleElection_FailsUnansweredWrites(t *testing.T) {
	t.Parallel()
	nc, _, _ := twoLogs(t)
	posts := make(chan func(), 1)
	log := jslog.New(nc, "SILENT", "silent-00", func(f func()) { posts <- f })
	writes, err := nc.SubscribeSync("wb.log.silent.>")
	must(t, err)
	var published error
	log.Publish(0, nil, func(_ uint64, err error) { published = err })
	appended := make(chan error, 1)
	go func() {
		_, err := log.Append(t.Context(), 0, nil)
		appended <- err
	}()
	for range 2 {
		_, err := writes.NextMsgWithContext(t.Context())
		must(t, err)
	}
	log.HandleElection(nil)
	(<-posts)()
	if err := <-appended; !errors.Is(err, jswait.ErrLeaderChanged) || !errors.Is(published, jswait.ErrLeaderChanged) {
		t.Errorf("got %v from Append and %v from Publish, want %v", err, published, jswait.ErrLeaderChanged)
	}
}

func TestNewBackoff_DoublesWithJitter(t *testing.T) {
	delays, jittered := new(jslog.Log).NewBackoff(), false
	for _, ms := range []int{20, 40, 80, 160, 320, 640, 1000, 1000} {
		got, want := delays.NextBackOff(), time.Duration(ms)*time.Millisecond
		if (got - want).Abs() > want/4+1 {
			t.Errorf("got %v, want %v ± 25%%", got, want)
		}
		jittered = jittered || got != want
	}
	if !jittered {
		t.Error("got exact delays, want jitter")
	}
}

func TestOldestStored_DetectsPurgeOfOneLog(t *testing.T) {
	t.Parallel()
	nc, _, _ := twoLogs(t)
	js, err := jetstream.New(nc)
	must(t, err)
	stream, err := js.Stream(t.Context(), jslogtest.StreamName)
	must(t, err)
	must(t, stream.Purge(t.Context(), jetstream.WithPurgeSubject("wb.log.test.test-01"), jetstream.WithPurgeKeep(1)))
	for name, want := range map[string]uint64{"test-00": 1, "test-01": 4} {
		if got, err := jslog.OldestStored(t.Context(), nc, jslogtest.StreamName, name); err != nil || got != want {
			t.Errorf("OldestStored(%s) = %d, %v, want %d", name, got, err, want)
		}
	}
}
