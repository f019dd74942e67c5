package dlq

import (
	"bytes"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

func TestApplyPatch_ReportsInvalidInput(t *testing.T) {
	const add = `[{"op":"add","path":"/a","value":1}]`
	doubling := "[" + strings.Repeat(`{"op":"copy","from":"/a","path":"/a/-"},`, 40) + `{"op":"remove","path":"/a"}]`
	for _, c := range []struct {
		patch, payload string
		want           protocol.Code
	}{
		{add, " {}\n", ""},
		{`[{"op":"replace","path":"","value":[1]}]`, `{}`, ""},
		{add, "", protocol.CodeInvalidArgs},
		{add, "null", protocol.CodeInvalidArgs},
		{add, "{\xff", protocol.CodeInvalidArgs},
		{add, "{\"b\":\"\xff\"}", protocol.CodeInvalidArgs},
		{`null`, `{}`, protocol.CodeInvalidArgs},
		{`{"a":1}`, `{}`, protocol.CodeInvalidArgs},
		{`[null]`, `{}`, protocol.CodeInvalidArgs},
		{`[{"op":"increment","path":"/a"}]`, `{"a":1}`, protocol.CodeInvalidArgs},
		{`[{"op":"replace","path":"/typo","value":1}]`, `{"a":1}`, protocol.CodeInvalidArgs},
		{`[{"op":"add","path":"/a/b","value":1}]`, `{"a":null}`, protocol.CodeInvalidArgs},
		{`[{"op":"test","path":"/a","value":2}]`, `{"a":1}`, protocol.CodeConflict},
		{doubling, `{"a":[1]}`, protocol.CodeInvalidArgs},
	} {
		if got, err := applyPatch([]byte(c.patch), []byte(c.payload), 4096); protocol.CodeOf(err) != c.want {
			t.Errorf("%.60s on %q: got %q and %v, want %q", c.patch, c.payload, got, err, c.want)
		}
	}
}

func TestEdit_RefusesChangeBesideBlobReference(t *testing.T) {
	reference := `"$waybill_blob":{"sha256":"` + strings.Repeat("a", 64) + `","size":70000}`
	original := `{` + reference + `,"url":"old"}`
	for _, c := range []struct {
		patch, payload string
		want           protocol.Code
	}{
		{patch: `[{"op":"replace","path":"/url","value":"new"}]`, want: protocol.CodeInvalidArgs},
		{payload: `{` + reference + `}`, want: protocol.CodeInvalidArgs},
		{payload: `{ "url": "new", ` + reference + `}`, want: protocol.CodeInvalidArgs},
		{payload: original},
		{payload: strings.Replace(original, "aaa", "bbb", 1)},
		{payload: `{"url":"new","html":""}`},
	} {
		q := editRequest{wire.DLQEditRequest{Patch: []byte(c.patch), Payload: []byte(c.payload)}, sizeLimits{Payload: 1000, Stored: 2000}}
		if _, err := q.apply(&message.Message{Body: []byte(original)}); protocol.CodeOf(err) != c.want {
			t.Errorf("%s%s: got %v, want %q", c.patch, c.payload, err, c.want)
		}
	}
}

func TestEdit_KeepsOriginalWithinLimit(t *testing.T) {
	random := func(seed byte) []byte {
		b := make([]byte, 10_000)
		rand.NewChaCha8([32]byte{seed}).Read(b)
		return b
	}
	edit := func(m *message.Message, payload []byte) (*message.Message, error) {
		q := editRequest{wire.DLQEditRequest{Payload: payload}, sizeLimits{Payload: 10_000, Stored: 15_000}}
		return q.apply(m)
	}
	for _, original := range [][]byte{nil, []byte("x"), random(0)} {
		m := &message.Message{Body: original}
		for _, payload := range [][]byte{[]byte("y"), {}, random(0)[1:]} {
			var err error
			if m, err = edit(m, payload); err != nil {
				t.Fatal(err)
			}
			if got, err := originalOf(m); err != nil || !bytes.Equal(got, original) {
				t.Errorf("edit %d: got an original of %d bytes and %v, want %d bytes", m.Edits, len(got), err, len(original))
			}
		}
	}
	if _, err := edit(&message.Message{Body: random(0)}, random(1)); protocol.CodeOf(err) != protocol.CodePayloadTooLarge {
		t.Errorf("unrelated payloads: got %v, want PAYLOAD_TOO_LARGE", err)
	}
}
