package delivery

import (
	"encoding/base64"
	"encoding/binary"

	"github.com/cespare/xxhash/v2"
	"github.com/dchest/siphash"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
)

// Token identifies a delivery in its reply subject. It depends only on the stored message and on the
// worker, so every owner of the shard recognizes it, and an outcome remains valid after a failover.
type Token struct {
	Key ledger.Key
	// Message is the messageHash. A log that has lost its end assigns the same keys to other messages.
	Message             uint64
	Generation, Attempt uint32
	// Redelivery counts the lost workers, incomplete outcomes and snoozes of the message. Without it, a worker
	// would treat a redelivery as a duplicate of one that it has finished.
	Redelivery uint16
	// Worker is the workerHash, XORed with the executionHash. It distinguishes the deliveries of a message that was
	// requeued, which the log does not record. It also identifies the execution of a handler that a worker reports.
	Worker uint32
	// Requeues counts how often that worker has requeued the message, and how often any has refused it, so that the worker
	// does not take the next delivery for a duplicate. The count is lost in a failover, and the next owner accepts any value.
	Requeues uint16
}

// messageHash identifies one queue's copy of a message.
func messageHash(e *ledger.Entry) uint64 {
	return xxhash.Sum64(e.ID[:]) ^ xxhash.Sum64String(e.Queue.Name)
}

// workerHash identifies the worker with the given id.
func workerHash(id string) uint32 { return uint32(xxhash.Sum64String(id)) }

// executionHash identifies the execution with the given id. It is 0 only for the empty id of jobs and topics.
func executionHash(id string) uint32 {
	if id == "" {
		return 0
	}
	return max(1, uint32(xxhash.Sum64String(id)))
}

const (
	tokenBodySize = 8 + 4 + 4 + 2 + 8 + 4 + 2
	tokenSize     = tokenBodySize + 8 // including the signature
)

// tokenSigner signs tokens with the shard's secret, so that a client cannot forge the outcome of a
// delivery that it did not receive.
type tokenSigner struct{ k0, k1 uint64 }

// newTokenSigner returns a signer that uses secret as its key.
func newTokenSigner(secret [16]byte) tokenSigner {
	return tokenSigner{binary.LittleEndian.Uint64(secret[:8]), binary.LittleEndian.Uint64(secret[8:])}
}

// frameToken returns the token of a frame, which is a batch of deliveries in one NATS message. Its
// attempt is 0, which no delivery token has. The epoch distinguishes it from the frames of the
// shard's previous owners.
func frameToken(number, epoch uint64) Token {
	return Token{Key: ledger.Key(number), Generation: uint32(epoch)}
}

// IsFrame reports whether t identifies a frame instead of a delivery.
func (t Token) IsFrame() bool { return t.Attempt == 0 }

// Append appends the signed encoding of t, which is a valid NATS subject token.
func (s tokenSigner) Append(to []byte, t Token) []byte {
	var b [tokenSize]byte
	binary.BigEndian.PutUint64(b[:], uint64(t.Key))
	binary.BigEndian.PutUint32(b[8:], t.Generation)
	binary.BigEndian.PutUint32(b[12:], t.Attempt)
	binary.BigEndian.PutUint16(b[16:], t.Redelivery)
	binary.BigEndian.PutUint64(b[18:], t.Message)
	binary.BigEndian.PutUint32(b[26:], t.Worker)
	binary.BigEndian.PutUint16(b[30:], t.Requeues)
	binary.BigEndian.PutUint64(b[tokenBodySize:], siphash.Hash(s.k0, s.k1, b[:tokenBodySize]))
	return base64.RawURLEncoding.AppendEncode(to, b[:])
}

// Verify decodes a token and reports whether it has this shard's signature.
func (s tokenSigner) Verify(text string) (Token, bool) {
	var b [tokenSize]byte
	if len(text) != base64.RawURLEncoding.EncodedLen(tokenSize) {
		return Token{}, false
	}
	if _, err := base64.RawURLEncoding.Decode(b[:], []byte(text)); err != nil {
		return Token{}, false
	}
	if binary.BigEndian.Uint64(b[tokenBodySize:]) != siphash.Hash(s.k0, s.k1, b[:tokenBodySize]) {
		return Token{}, false
	}
	return Token{
		Key:        ledger.Key(binary.BigEndian.Uint64(b[:])),
		Generation: binary.BigEndian.Uint32(b[8:]),
		Attempt:    binary.BigEndian.Uint32(b[12:]),
		Redelivery: binary.BigEndian.Uint16(b[16:]),
		Message:    binary.BigEndian.Uint64(b[18:]),
		Worker:     binary.BigEndian.Uint32(b[26:]),
		Requeues:   binary.BigEndian.Uint16(b[30:]),
	}, true
}
