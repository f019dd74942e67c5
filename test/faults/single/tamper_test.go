//go:build integration

package single_test

import (
	"context"
	"encoding/binary"
	"hash/crc32"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/test/harness"
)

// Field numbers and enum values from internal/storage/ledger/format.proto.
const (
	fieldRecord = 15

	recordKind   = 1
	recordOrigin = 4
	recordKeys   = 10
	recordName   = 11
	recordCounts = 13
	originNumber = 2

	kindAccept = 2
	kindSettle = 6
	kindCounts = 9

	counterAcknowledged = 3
)

// A modified log record with a valid checksum loads normally. Reconciliation must report the
// affected queue, or the affected transfer of messages between two services.
func TestReconcile_LocatesTamperedRecords(t *testing.T) {
	t.Parallel()
	m := harness.StartSeparate(t, nil)
	c := m.Connect()
	rejects := func(context.Context, *client.Delivery) error { return client.Reject(errOnPurpose) }
	acknowledges := func(context.Context, *client.Delivery) error { return nil }
	for _, route := range []string{"counted", "settled"} {
		work(t, c, "e", route, acknowledges)
		publish(t, c, "e", route, []byte("x"))
		harness.Await(t, "the message to be acknowledged", func() bool { return m.Queue("e", route).Counters["acknowledged"] == 1 })
	}
	work(t, c, "e", "handed", rejects)
	publish(t, c, "e", "handed", []byte("x"))
	harness.Await(t, "the message to be dead-lettered", func() bool { return m.Queue("e", "handed").Dead == 1 })
	m.AwaitIdle("e", harness.Timeout)
	m.Balanced()
	c.Close(t.Context()) // no worker may consume the messages that the tampering makes unsettled again

	// The retry service keeps running. The first instance of a completely stopped mesh would compare
	// the transfers between all ledgers and refuse to start, so reconciliation could not run.
	stopped := slices.DeleteFunc(m.Instances(), func(i *harness.Instance) bool { return i.Service == "retry" })
	for _, i := range slices.Backward(stopped) {
		i.End()
	}
	counted, settled := scope.ScopedName("e", "counted"), scope.ScopedName("e", "settled")
	tamper(t, m.URL, "router", func(records []rawRecord) (done bool) {
		for _, r := range records {
			switch {
			case r.kind == kindCounts && r.name == counted && r.count(counterAcknowledged) == 1:
				r.setCount(counterAcknowledged, 2)
				done = true
			case r.kind == kindSettle && has(records, kindCounts, settled):
				r.bytes(recordKeys)[0] ^= 0x40 // the record now settles a key that matches no stored message
				done = true
			}
		}
		return done
	}, 2)
	tamper(t, m.URL, "dlq", func(records []rawRecord) (done bool) {
		for _, r := range records {
			if origin := r.bytes(recordOrigin); r.kind == kindAccept && len(origin) > 0 {
				at, _ := find(origin, originNumber)
				origin[at]++
				done = true
			}
		}
		return done
	}, 1)
	for _, i := range stopped {
		i.Start()
	}
	m.FindGateways()
	m.AwaitReady()

	r, code := m.Reconcile()
	if code != 1 || r.Balanced {
		t.Errorf("reconciliation balanced despite tampering (exit code %d)", code)
	}
	named := func(what string, is func(g admin.Gap) bool) {
		if !slices.ContainsFunc(r.Gaps, is) {
			t.Errorf("no gap names %s: %+v", what, r.Gaps)
		}
	}
	named(counted, func(g admin.Gap) bool { return g.Queue == counted && strings.HasPrefix(g.Location, "router-") })
	named(settled, func(g admin.Gap) bool { return g.Queue == settled && g.Left-g.Right == -1 })
	named("the handover", func(g admin.Gap) bool {
		return strings.HasPrefix(g.Location, "router-") && strings.Contains(g.Location, "→ dlq-")
	})
	if out := m.Run("mesh", "reconcile"); !strings.Contains(out.Stdout, counted) || strings.Contains(out.Stdout, "balanced:") {
		t.Errorf("text output does not report the mismatch: %s", out.Stdout)
	}
}

// rawRecord is an encoded log record. It aliases the bytes of its frame, the NATS message that
// holds the records of one commit.
type rawRecord struct {
	kind uint64
	name string
	raw  []byte
}

// find returns the offset and length of a field's value in a protobuf message.
func find(message []byte, field protowire.Number) (at, length int) {
	for i := 0; i < len(message); {
		num, typ, n := protowire.ConsumeTag(message[i:])
		v := protowire.ConsumeFieldValue(num, typ, message[i+n:])
		if num == field {
			if typ == protowire.BytesType {
				_, k := protowire.ConsumeVarint(message[i+n:])
				return i + n + k, v - k
			}
			return i + n, v
		}
		i += n + v
	}
	return 0, 0
}

func (r rawRecord) bytes(field protowire.Number) []byte {
	at, n := find(r.raw, field)
	return r.raw[at : at+n]
}

// counter returns the bytes of a counter's value, or nil if the record lacks it.
func (r rawRecord) counter(which uint64) []byte {
	for b := r.bytes(recordCounts); len(b) > 0; {
		c, n := protowire.ConsumeVarint(b)
		_, k := protowire.ConsumeVarint(b[n:])
		if c == which {
			return b[n : n+k]
		}
		b = b[n+k:]
	}
	return nil
}

func (r rawRecord) count(which uint64) byte {
	if at := r.counter(which); at != nil {
		return at[0]
	}
	return 0
}

func (r rawRecord) setCount(which uint64, n byte) { r.counter(which)[0] = n }

func has(records []rawRecord, kind uint64, name string) bool {
	return slices.ContainsFunc(records, func(r rawRecord) bool { return r.kind == kind && r.name == name })
}

func recordsOf(frame []byte) (all []rawRecord) {
	for b := frame; len(b) > 0; {
		num, typ, n := protowire.ConsumeTag(b)
		v := protowire.ConsumeFieldValue(num, typ, b[n:])
		if num == fieldRecord {
			_, k := protowire.ConsumeVarint(b[n:])
			r := rawRecord{raw: b[n+k : n+v]}
			at, _ := find(r.raw, recordKind)
			r.kind, _ = protowire.ConsumeVarint(r.raw[at:])
			r.name = string(r.bytes(recordName))
			all = append(all, r)
		}
		b = b[n+v:]
	}
	return all
}

// tamper recreates a service's streams with the same sequence numbers after applying change to each frame.
// Exactly want frames must be changed.
func tamper(t *testing.T, url, service string, change func([]rawRecord) bool, want int) {
	t.Helper()
	nc, err := nats.Connect(url, nats.Timeout(harness.Timeout))
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()
	js, err := jetstream.New(nc, jetstream.WithDefaultTimeout(harness.Timeout))
	if err != nil {
		t.Fatal(err)
	}
	changed := 0
	for _, stream := range streamsOf(t, js, service) {
		changed += tamperStream(t, js, stream, change)
	}
	if changed != want {
		t.Fatalf("modified %d frames of %s, want %d", changed, service, want)
	}
}

func tamperStream(t *testing.T, js jetstream.JetStream, s jetstream.Stream, change func([]rawRecord) bool) (changed int) {
	t.Helper()
	info := s.CachedInfo()
	var frames []*jetstream.RawStreamMsg
	for seq := info.State.FirstSeq; seq <= info.State.LastSeq; seq++ {
		frame, err := s.GetMsg(t.Context(), seq)
		if err != nil {
			t.Fatal(err)
		}
		if change(recordsOf(frame.Data)) {
			changed++
			binary.LittleEndian.PutUint32(frame.Data[1:], crc32.Checksum(frame.Data[5:], crc32.MakeTable(crc32.Castagnoli)))
		}
		frames = append(frames, frame)
	}
	if err := js.DeleteStream(t.Context(), info.Config.Name); err != nil {
		t.Fatal(err)
	}
	info.Config.FirstSeq = info.State.FirstSeq
	if _, err := js.CreateStream(t.Context(), info.Config); err != nil {
		t.Fatal(err)
	}
	for _, frame := range frames {
		ack, err := js.PublishMsg(t.Context(), &nats.Msg{Subject: frame.Subject, Data: frame.Data})
		if err != nil || ack.Sequence != frame.Sequence {
			t.Fatalf("republishing frame %d: got %+v, %v", frame.Sequence, ack, err)
		}
	}
	return changed
}
