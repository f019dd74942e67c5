package delivery

import (
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
)

func TestToken_RoundTrip(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var secret [16]byte
		copy(secret[:], rapid.SliceOfN(rapid.Byte(), 16, 16).Draw(t, "secret"))
		want := Token{
			Key:        ledger.Key(rapid.Uint64().Draw(t, "key")),
			Generation: rapid.Uint32().Draw(t, "generation"),
			Attempt:    rapid.Uint32().Draw(t, "attempt"),
			Redelivery: rapid.Uint16().Draw(t, "turn"),
		}
		text := string(newTokenSigner(secret).Append(nil, want))
		got, ok := newTokenSigner(secret).Verify(text)
		if !ok || got != want {
			t.Fatalf("round trip of %v: got %v, ok %v", want, got, ok)
		}
		secret[rapid.IntRange(0, 15).Draw(t, "byte")] ^= 1
		if _, ok := newTokenSigner(secret).Verify(text); ok {
			t.Fatal("token was accepted with a different secret")
		}
	})
}

func FuzzTokenVerify(f *testing.F) {
	s := newTokenSigner([16]byte{1, 2, 3})
	f.Add(string(s.Append(nil, Token{Key: 1, Attempt: 1})))
	f.Add("")
	f.Add("AAAA.AAAA")
	f.Fuzz(func(t *testing.T, text string) {
		tok, ok := s.Verify(text)
		if ok && string(s.Append(nil, tok)) != text {
			t.Fatalf("%q was accepted as %v, which has a different encoding", text, tok)
		}
	})
}

func TestVerify_RejectsAlteredTokens(t *testing.T) {
	s := newTokenSigner([16]byte{7})
	text := s.Append(nil, Token{Key: 9, Generation: 1, Attempt: 2, Redelivery: 3})
	for i := range len(text) - 1 { // the last character has unused bits
		altered := slices.Clone(text)
		altered[i] = 'A'
		if text[i] == 'A' {
			altered[i] = 'B'
		}
		if got, ok := s.Verify(string(altered)); ok {
			t.Errorf("character %d altered: got %v, want a rejection", i, got)
		}
	}
}

func TestForFrame_DiffersFromDeliveriesAndOtherEpochs(t *testing.T) {
	if frame := frameToken(1, 2); !frame.IsFrame() || frame == frameToken(1, 3) || frame == frameToken(2, 2) {
		t.Errorf("got %v, want a frame token that is unique to its number and epoch", frame)
	}
	if (Token{Key: 1, Attempt: 1}).IsFrame() {
		t.Error("first attempt: got a frame, want a delivery")
	}
}
