package frame_test

import (
	"encoding/hex"
	"errors"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/waybill-mq/waybill/pkg/x/frame"
)

var followUp = frame.FollowUp{Route: "r", Headers: map[string][]string{"k": {"v"}}, Body: []byte("b")}

func TestFollowUps_EncodingIsStable(t *testing.T) {
	const want = "01" + "89808000" + "0172" + "01" + "016b" + "0176" + "0162"
	if got := hex.EncodeToString(frame.AppendFollowUp(nil, &followUp)); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

// A follow-up that can be decoded must survive a round trip, and Size must cover its encoding.
func FuzzFollowUps(f *testing.F) {
	b := frame.AppendFollowUp(frame.AppendFollowUp(nil, &followUp), &frame.FollowUp{Route: "empty"})
	f.Add(b)
	f.Add(b[:len(b)-1])
	f.Fuzz(func(t *testing.T, b []byte) {
		for want, err := range frame.FollowUps(b) {
			if errors.Is(err, frame.ErrMalformed) {
				return
			}
			encoded := frame.AppendFollowUp(nil, &want)
			if err != nil || len(encoded) > want.Size("") {
				t.Fatalf("got %d bytes and the error %v, want at most %d", len(encoded), err, want.Size(""))
			}
			for got, err := range frame.FollowUps(encoded) {
				if err != nil || !cmp.Equal(got, want) {
					t.Fatalf("got %+v and the error %v, want %+v", got, err, want)
				}
			}
		}
	})
}
