package history

import (
	"crypto/rand"
	"reflect"
	"testing"

	"github.com/waybill-mq/waybill/internal/storage/jslog"
)

func TestUnpacker_JoinsRepeatedAndInterleavedParts(t *testing.T) {
	large, small := [][]byte{make([]byte, 2*maxPartBytes)}, [][]byte{[]byte("a"), []byte("b")}
	rand.Read(large[0])
	l, s := pack(large), pack(small)
	var u Unpacker
	var got [][]byte
	for i, m := range []jslog.Message{
		{Subject: "a", Data: l[0]}, {Subject: "b", Data: s[0]}, {Subject: "a", Data: l[1]}, {Subject: "a", Data: l[0]}, {Subject: "a", Data: s[0]}, {Subject: "a", Data: l[2]},
	} {
		got = append(got, u.Add(&m)...)
		if want := i == 5; u.IsComplete() != want {
			t.Errorf("after message %d: got IsComplete %t, want %t", i, !want, want)
		}
	}
	if want := [][]byte{small[0], small[1], small[0], small[1], large[0]}; !reflect.DeepEqual(got, want) {
		t.Errorf("got %d values, want the small batch twice and then the large one", len(got))
	}
}
