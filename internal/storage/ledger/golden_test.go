package ledger

import (
	"bytes"
	"errors"
	"flag"
	"os"
	"path/filepath"
	"testing"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/storage/pbwire"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

var goldenNew = flag.Bool("ledger.golden", false, "write missing golden files; existing files are never changed")

var (
	goldenID   = protocol.MessageID{1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16}
	goldenHash = DedupKey{name: dedupName{0xd, 0xe, 0xd}}
	goldenSlot = NewSlotKey("alice", clientwire.PublishSlot{Session: 0x0102030405060708, Index: 9, Number: 300})
	// unknownField is field 99 with the varint 7, as a later version might add.
	unknownField  = []byte{0x98, 0x06, 0x07}
	goldenMessage = &message.Message{
		ID: goldenID, PublishedAt: 1_700_000_000_000_000_001, Priority: 9, Group: "g",
		Headers: map[string][]string{"trace": {"a\x00b\xff", ""}}, Body: []byte("body\x00\xff"), Extra: unknownField,
	}
	goldenMeta = message.Meta{
		Queue: "/queue/e/r", Generation: 1, Attempt: 2, WorkerLost: 3, Incomplete: 4, Due: 5, FirstFailure: -6, LastFailure: 7,
		Reason: protocol.ReasonFailed, Error: "an error", Source: "a subscription", Extra: unknownField,
	}
)

// goldenRecords returns encoded log records that cover every record kind and field.
func goldenRecords() map[string][]byte {
	of := func(r record) []byte { return appendRecord(nil, &r) }
	var all counters
	for i := range Refused + 1 { // "counts-later" has further counters
		all[i] = uint64(i) * 100
	}
	var failed message.Meta
	failed.AddEvent(message.Event{
		Kind: message.EventAttempt, At: -8, Generation: 1, Attempt: 2, Outcome: protocol.Failed, Duration: 300, Worker: "w", WorkerID: "id",
		Subscription: "s", Error: "e", Due: 9, Actor: "b", Trace: []byte{0, 1},
	})
	history := pbwire.AppendUint(failed.History, 2, 3)
	encodedMessage := message.Append(nil, goldenMessage)[1+pbwire.LengthBytes:]
	encodedMeta := message.AppendMeta(nil, 7, &goldenMeta)[1+pbwire.LengthBytes:]
	return map[string][]byte{
		"epoch":  of(record{kind: kindEpoch, name: "owner", value: []byte("mark")}),
		"accept": appendAccept(nil, goldenMessage, []message.Meta{goldenMeta, {Queue: "/topic/t", Attempt: 1}}, nil, &goldenHash, 0),
		"accept-handover": appendAccept(nil, &message.Message{ID: goldenID}, []message.Meta{{}},
			&origin{sender: "router-00", number: 300, watermark: 299}, nil, 0),
		"rewrite": appendRewrite(nil, encodedMessage, []encodedRecipient{
			{key: 70, meta: encodedMeta}, {key: 71, meta: nil, out: &handover{dest: "dlq-01", number: 3}},
		}),
		"update-spans":       of(record{kind: KindUpdate, key: 6, meta: &message.Meta{Queue: "/queue/e/r", Attempt: 2, LastFailure: 7, Spans: "a trace's id, and a span"}}),
		"update-group":       of(record{kind: KindUpdate, key: 3, meta: &message.Meta{Queue: "q", Attempt: 1, Group: 0x0102030405060708}}),
		"update":             of(record{kind: KindUpdate, key: 1 << 40, meta: &goldenMeta}),
		"decide":             of(record{kind: KindDecide, key: 5, meta: &goldenMeta, dest: "retry-02", number: 9}),
		"settle":             of(record{kind: KindSettle, keys: []Key{9, 3, 1 << 50, 4}}),
		"done":               of(record{kind: KindDone, keys: []Key{1}}),
		"metadata":           of(record{kind: KindMetadata, name: "k", value: []byte("v")}),
		"metadata-empty":     of(record{kind: KindMetadata, name: "k", value: []byte{}}),
		"metadata-delete":    of(record{kind: KindMetadata, name: "k"}),
		"counts":             of(record{kind: kindCounts, name: "/queue/e/r", counts: &counters{Delivered: 2, Refused: 300}}),
		"barrier":            of(record{kind: kindBarrier, value: []byte("mark")}),
		"delete-queue":       of(record{kind: kindDeleteQueue, name: "/queue/e/r"}),
		"secret":             of(record{kind: kindSecret, value: goldenID[:]}),
		"sender":             of(record{kind: kindSender, name: "dlq-00", number: 12}),
		"receiver":           of(record{kind: kindReceiver, name: "router-01", number: 12, keys: []Key{14, 20}}),
		"counters":           of(record{kind: kindCounters, name: "/queue/e/r", counts: &all}),
		"dedup":              of(record{kind: kindDedup, number: 1_700_000_000, dedupEntries: []dedupEntry{{goldenHash, goldenID, 77}, {DedupKey{name: dedupName{1}}, goldenID, 78}}}),
		"accept-history":     appendAccept(nil, &message.Message{ID: goldenID, History: history}, []message.Meta{{Queue: "q", Spans: "s", History: history}}, nil, nil, 0),
		"delete-queue-into":  of(record{kind: kindDeleteQueue, name: "/queue/e/r", dest: "/queue//r", counts: &counters{Delivered: 2}}),
		"settle-final-state": of(record{kind: KindSettle, keys: []Key{9}, finalState: Discarded}),
		"settle-by": of(record{kind: KindSettle, keys: []Key{9, 8, 7}, finalState: Acknowledged, settlement: &settlementInfo{
			workers: []Worker{{ID: "id", Name: "n"}, {ID: "other"}}, runs: []uint64{1, 2, 2, 1}, took: []uint64{0, 300, 1},
		}}),
		"accept-publisher": appendAccept(nil, &message.Message{ID: goldenID, Publisher: "a/b"}, []message.Meta{{Queue: "q"}}, nil, nil, 0),
		"accept-adopted":   appendAccept(nil, &message.Message{ID: goldenID}, []message.Meta{{Queue: "q", Attempt: 2, Due: 5}}, &origin{}, &goldenHash, 0),
		"accept-replacing": appendAccept(nil, &message.Message{ID: goldenID, Body: []byte("b"), Edits: 2, Original: []byte("o")}, []message.Meta{{Queue: "q"}}, nil, nil, 70),
		"accept-slot":      appendAccept(nil, &message.Message{ID: goldenID}, []message.Meta{{Queue: "q"}}, nil, &goldenSlot, 0),
		"dedup-slot":       of(record{kind: kindDedup, number: 1_700_000_000, dedupEntries: []dedupEntry{{goldenHash, goldenID, 77}, {goldenSlot, goldenID, 78}}}),
		"counts-later":     of(record{kind: kindCounts, name: "q", counts: &counters{HandoversReceived: 1, HandoversSent: 2, Requeued: 3, WrittenOff: 4}}),
	}
}

// goldenFrames returns encoded frames (the log messages that hold commits) and the encoded requests
// and replies that transfer messages between ledgers.
func goldenFrames() map[string][]byte {
	h := header{ledger: "router-03", epoch: 7, first: 1000, count: 2, time: 1_700_000_000_000_000_000, lowWatermark: 900, lowWatermarkSeq: 55, live: 12345}
	frame := appendFrameHeader(nil, &h)
	frame = append(frame, goldenRecords()["accept"]...)
	first := header{ledger: "a", epoch: 1, first: 1, count: 1, lowWatermark: 1}
	l := &handoverBatch{sender: "router-03", watermark: 8, items: []handoverItem{
		{number: 9, message: goldenMessage, meta: &goldenMeta}, {number: 10, message: &message.Message{ID: goldenID}, meta: &message.Meta{}},
	}}
	return map[string][]byte{
		"frame":       sealFrame(frame),
		"frame-first": sealFrame(append(appendFrameHeader(nil, &first), goldenRecords()["epoch"]...)),
		"batch":       l.encode(),
		"reply":       encodeHandoverReply([]refusal{{number: 9, code: "QUOTA_EXCEEDED", text: "full"}}),
		"reply-all":   encodeHandoverReply(nil),
	}
}

// TestGolden_EncodingUnchanged verifies that the encoding matches the golden files byte for byte.
// Golden files may be added but never changed.
func TestGolden_EncodingUnchanged(t *testing.T) {
	all := goldenFrames()
	for name, b := range goldenRecords() {
		all["record-"+name] = b
	}
	for name, b := range all {
		path := filepath.Join("testdata", "v1", name+".bin")
		want, err := os.ReadFile(path)
		if os.IsNotExist(err) && *goldenNew {
			want, err = b, os.WriteFile(path, b, 0o600)
		}
		if err != nil {
			t.Fatal(err)
		}
		if !bytes.Equal(b, want) {
			t.Errorf("%s: got encoding\n%x\nwant\n%x", name, b, want)
		}
	}
}

// TestGolden_RecordsRoundTrip decodes and re-encodes every golden record.
func TestGolden_RecordsRoundTrip(t *testing.T) {
	files, err := filepath.Glob(filepath.Join("testdata", "v1", "record-*.bin"))
	if err != nil || len(files) < 19 {
		t.Fatalf("found %d golden records, want at least 19 (error: %v)", len(files), err)
	}
	for _, path := range files {
		b, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		r, err := decodeRecord(b[1+pbwire.LengthBytes:], message.NoIntern)
		if err != nil {
			t.Errorf("%s: %v", path, err)
			continue
		}
		if again := encodeAgain(t, &r); !bytes.Equal(again, b) {
			t.Errorf("%s: got re-encoding\n%x\nwant\n%x", path, again, b)
		}
	}
}

// encodeAgain re-encodes a decoded record.
func encodeAgain(t *testing.T, r *record) []byte {
	t.Helper()
	switch r.kind {
	case KindAccept:
		m, err := message.Decode(r.raw)
		if err != nil {
			t.Fatal(err)
		}
		metas := make([]message.Meta, len(r.to))
		for i := range metas {
			metas[i] = r.to[i].meta
		}
		return appendAccept(nil, m, metas, r.origin, r.dedup, r.key)
	case kindRewrite:
		to := make([]encodedRecipient, len(r.to))
		for i := range to {
			to[i] = encodedRecipient{key: r.to[i].key, meta: r.to[i].raw}
			if r.to[i].dest != "" {
				to[i].out = &handover{dest: r.to[i].dest, number: r.to[i].number}
			}
		}
		return appendRewrite(nil, r.raw, to)
	}
	return appendRecord(nil, r)
}

func TestDecodeFrame_DetectsBitFlips(t *testing.T) {
	frame := goldenFrames()["frame"]
	if _, _, err := decodeFrame(frame); err != nil {
		t.Fatal(err)
	}
	for i := range len(frame) * 8 {
		b := bytes.Clone(frame)
		b[i/8] ^= 1 << (i % 8)
		if _, _, err := decodeFrame(b); err == nil {
			t.Errorf("decodeFrame accepted a frame with bit %d flipped", i)
		}
	}
}

func TestDecodeFrame_RejectsNewerFormat(t *testing.T) {
	for name, b := range map[string][]byte{
		"a frame":  sealFrame(append(appendFrameHeader(nil, &header{ledger: "a"}), 0x10, byte(format.Newest+1))),
		"a record": sealFrame(append(appendFrameHeader(nil, &header{ledger: "a"}), appendRecord(nil, &record{kind: 99})...)),
	} {
		_, records, err := decodeFrame(b)
		if err == nil {
			_, err = decodeRecords(nil, records, message.NoIntern)
		}
		if !errors.Is(err, ErrNewerFormat) {
			t.Errorf("%s of a later version: got %v, want ErrNewerFormat", name, err)
		}
	}
}

// FuzzFrame verifies that decoding and applying arbitrary frames does not panic and that
// re-encoding preserves record kinds.
func FuzzFrame(f *testing.F) {
	for _, b := range goldenFrames() {
		f.Add(b)
	}
	for _, b := range goldenRecords() {
		f.Add(sealFrame(append(appendFrameHeader(nil, &header{ledger: "a", count: 1}), b...)))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		if len(b) > crcBytes { // fix the checksum so that the input reaches the record decoder
			b = sealFrame(bytes.Clone(b))
		}
		_, records, err := decodeFrame(b)
		if err != nil {
			return
		}
		list, err := decodeRecords(nil, records, message.NoIntern)
		if err != nil {
			return
		}
		s := newState()
		s.begin(&header{first: 1}, 1)
		for i := range list {
			s.apply(&list[i])
			again, err := decodeRecord(plainAgain(&list[i]), message.NoIntern)
			if err == nil && again.kind != list[i].kind {
				t.Errorf("kind %d became %d", list[i].kind, again.kind)
			}
		}
		s.end()
	})
}

func plainAgain(r *record) []byte {
	if r.kind == KindAccept || r.kind == kindRewrite {
		return nil
	}
	return appendRecord(nil, r)[1+pbwire.LengthBytes:]
}

// FuzzBatch verifies that decoding arbitrary requests and replies of message transfers between
// ledgers does not panic.
func FuzzBatch(f *testing.F) {
	f.Add(goldenFrames()["batch"])
	f.Add(goldenFrames()["reply"])
	f.Fuzz(func(t *testing.T, b []byte) {
		if batch, err := decodeBatch(b); err == nil && (batch.sender == "" || batch.watermark == 0) {
			t.Error("decodeBatch accepted a batch without a sender or watermark")
		}
		if a, err := decodeHandoverReply(b); err == nil {
			a.accepted(1)
		}
	})
}
