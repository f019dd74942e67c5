package frame_test

import (
	"encoding/hex"
	"errors"
	"iter"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/waybill-mq/waybill/pkg/x/frame"
)

func collect[T any](items iter.Seq2[T, error]) (all []T, err error) {
	for item, err := range items {
		if err != nil {
			return all, err
		}
		all = append(all, item)
	}
	return all, nil
}

func TestPublishes_RoundTrip(t *testing.T) {
	t.Parallel()
	want := []frame.Publish{
		{Reply: []byte("1-0-9.a"), Body: []byte("one")},
		{Reply: []byte("2-1-9.=b~"), Headers: map[string][]string{"k": {"v"}}, Body: []byte{}},
	}
	var b []byte
	bound := 0
	for _, p := range want {
		b = frame.AppendPublish(b, string(p.Reply), p.Headers, p.Body)
		bound += frame.PublishSize(string(p.Reply), p.Headers, p.Body)
	}
	got, err := collect(frame.Publishes(b))
	if diff := cmp.Diff(want, got); err != nil || diff != "" || len(b) > bound {
		t.Errorf("got %d bytes, error %v, want at most %d and none (-want +got):\n%s", len(b), err, bound, diff)
	}
	const stable = "01" + "8d808000" + "07312d302d392e61" + "00" + "036f6e65" + "90808000" + "09322d312d392e3d627e" + "01016b0176" + "00"
	if got := hex.EncodeToString(b); got != stable {
		t.Errorf("got encoding %s, want %s", got, stable)
	}
}

func TestPublishes_RejectWhatNATSCouldNotCarry(t *testing.T) {
	t.Parallel()
	valid := frame.AppendPublish(nil, "1-0-9.a", nil, []byte("body"))
	cases := map[string][]byte{
		"empty":            nil,
		"truncated":        valid[:len(valid)-1],
		"line in a header": frame.AppendPublish(nil, "1-0-9.a", map[string][]string{"k": {"v\r\nNats-Rollup: all"}}, nil),
		"repeated header":  append([]byte{1, 14, 3, 'a', '.', 'b'}, 2, 1, 'k', 1, 'v', 1, 'k', 1, 'w', 0),
	}
	for _, reply := range []string{"", "a", "a.", ".a", "a.b.c", "a.b c", "a.b\r\nPUB", "a.>", "a.*", "a.\u00e9"} {
		cases["reply "+reply] = frame.AppendPublish(nil, reply, nil, nil)
	}
	for name, b := range cases {
		if _, err := collect(frame.Publishes(b)); !errors.Is(err, frame.ErrMalformed) {
			t.Errorf("%q: got %v, want ErrMalformed", name, err)
		}
	}
}

func TestReceipts_RoundTrip(t *testing.T) {
	t.Parallel()
	b := frame.AppendReceipt(frame.AppendReceipt(nil, "a", []byte("{}")), "b", []byte("[]"))
	got, err := collect(frame.Receipts(b))
	want := []frame.Receipt{{RequestID: []byte("a"), Body: []byte("{}")}, {RequestID: []byte("b"), Body: []byte("[]")}}
	if diff := cmp.Diff(want, got); err != nil || diff != "" {
		t.Errorf("got error %v, want none (-want +got):\n%s", err, diff)
	}
	if got, want := hex.EncodeToString(b), "01"+"858080000161027b7d"+"858080000162025b5d"; got != want {
		t.Errorf("got encoding %s, want %s", got, want)
	}
}

func TestProducerOf(t *testing.T) {
	t.Parallel()
	for reply, want := range map[string]string{
		"_INBOX_alice.x.frame-1":     "_INBOX_alice.x",
		"_INBOX.a-b-c.frame-":        "_INBOX.a-b-c",
		"_INBOX.x.1-0-99.frame-1":    "", // an ordinary publish with this request id
		"_INBOX.x.1-0-99.1":          "",
		"_INBOX_frame-1":             "", // the next token of an inbox names its user
		"frame-1":                    "",
		"_INBOX.x.frame-1.something": "",
	} {
		if got, ok := frame.ProducerOf(reply); ok != (want != "") || ok && got != want {
			t.Errorf("%s: got %q, %t, want %q", reply, got, ok, want)
		}
	}
}

func FuzzPublishes(f *testing.F) {
	f.Add(frame.AppendPublish(nil, "1-0-9.a", map[string][]string{"k": {"v"}}, []byte("body")))
	f.Fuzz(func(t *testing.T, b []byte) {
		for p, err := range frame.Publishes(b) {
			if err == nil && frame.PublishSize(string(p.Reply), p.Headers, p.Body) < len(frame.AppendPublish(nil, string(p.Reply), p.Headers, p.Body)) {
				t.Errorf("%+v is larger than its PublishSize", p)
			}
		}
	})
}
