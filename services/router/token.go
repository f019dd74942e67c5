package router

import (
	"encoding/base64"
	"encoding/binary"

	"github.com/dchest/siphash"

	"github.com/waybill-mq/waybill/internal/ledger"
	"github.com/waybill-mq/waybill/services/router/broker"
)

// token identifies a delivery in its reply subject. It omits the shard's epoch, so an outcome
// remains valid after a failover.
type Qtoken_Token struct {
	Key                 ledger.Key
	Generation, Attempt uint32
	// redelivery distinguishes the deliveries of one attempt. It counts lost workers, incomplete
	// outcomes and cancellations. Without it, a worker would treat a redelivery as a duplicate of
	// one that it has finished.
	Redelivery uint16
}

const (
	tokenBodySize = 8 + 4 + 4 + 2
	tokenSize     = tokenBodySize + 8 // including the signature
)

// signer signs tokens with the shard's secret, so that a client cannot forge the outcome of a
// delivery that it did not receive.
type Qtoken_Signer struct{ k0, k1 uint64 }

func Qtoken_NewSigner(secret [16]byte) Qtoken_Signer {
	return Qtoken_Signer{binary.LittleEndian.Uint64(secret[:8]), binary.LittleEndian.Uint64(secret[8:])}
}

// tokenOf returns the token of e's current delivery, or of its next one if it is not in flight.
func (sh *shard) tokenOf(e *broker.Entry) Qtoken_Token {
	return Qtoken_Token{Key: e.Key, Generation: e.Generation, Attempt: e.Attempt, Redelivery: sh.redeliveryOf(e)}
}

// redeliveryOf returns e's redelivery count. Cancellations are counted only in memory, so after a
// restart a worker may receive a token that it has already canceled. It then cancels the delivery
// again.
func (sh *shard) redeliveryOf(e *broker.Entry) uint16 {
	turn := uint16(e.WorkerLost + e.Incomplete) // both are limited to protocol.MaxRedeliveries
	if len(sh.requeueCounts) > 0 {
		turn += sh.requeueCounts[e.Key]
	}
	return turn
}

// Append appends the signed encoding of t, which is a valid NATS subject token.
func (s Qtoken_Signer) Append(to []byte, t Qtoken_Token) []byte {
	var b [tokenSize]byte
	binary.BigEndian.PutUint64(b[:], uint64(t.Key))
	binary.BigEndian.PutUint32(b[8:], t.Generation)
	binary.BigEndian.PutUint32(b[12:], t.Attempt)
	binary.BigEndian.PutUint16(b[16:], t.Redelivery)
	binary.BigEndian.PutUint64(b[tokenBodySize:], siphash.Hash(s.k0, s.k1, b[:tokenBodySize]))
	return base64.RawURLEncoding.AppendEncode(to, b[:])
}

// verify decodes a token and reports whether it has this shard's signature.
func (s Qtoken_Signer) Verify(text string) (Qtoken_Token, bool) {
	var b [tokenSize]byte
	if len(text) != base64.RawURLEncoding.EncodedLen(tokenSize) {
		return Qtoken_Token{}, false
	}
	if _, err := base64.RawURLEncoding.Decode(b[:], []byte(text)); err != nil {
		return Qtoken_Token{}, false
	}
	if binary.BigEndian.Uint64(b[tokenBodySize:]) != siphash.Hash(s.k0, s.k1, b[:tokenBodySize]) {
		return Qtoken_Token{}, false
	}
	return Qtoken_Token{
		Key:        ledger.Key(binary.BigEndian.Uint64(b[:])),
		Generation: binary.BigEndian.Uint32(b[8:]),
		Attempt:    binary.BigEndian.Uint32(b[12:]),
		Redelivery: binary.BigEndian.Uint16(b[16:]),
	}, true
}
