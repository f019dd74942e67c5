package router

import (
	"testing"

	"pgregory.net/rapid"

	"github.com/waybill-mq/waybill/internal/ledger"
)

func TestToken_RoundTrip(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var secret [16]byte
		copy(secret[:], rapid.SliceOfN(rapid.Byte(), 16, 16).Draw(t, "secret"))
		want := token{
			key:        ledger.Key(rapid.Uint64().Draw(t, "key")),
			generation: rapid.Uint32().Draw(t, "generation"),
			attempt:    rapid.Uint32().Draw(t, "attempt"),
			redelivery: rapid.Uint16().Draw(t, "turn"),
		}
		text := string(newSigner(secret).appendSigned(nil, want))
		got, ok := newSigner(secret).verify(text)
		if !ok || got != want {
			t.Fatalf("round trip of %v: got %v, ok %v", want, got, ok)
		}
		secret[rapid.IntRange(0, 15).Draw(t, "byte")] ^= 1
		if _, ok := newSigner(secret).verify(text); ok {
			t.Fatal("token was accepted with a different secret")
		}
	})
}

func FuzzTokenVerify(f *testing.F) {
	s := newSigner([16]byte{1, 2, 3})
	f.Add(string(s.appendSigned(nil, token{key: 1, attempt: 1})))
	f.Add("")
	f.Add("AAAA.AAAA")
	f.Fuzz(func(t *testing.T, text string) {
		tok, ok := s.verify(text)
		if ok && string(s.appendSigned(nil, tok)) != text {
			t.Fatalf("%q was accepted as %v, which has a different encoding", text, tok)
		}
	})
}
