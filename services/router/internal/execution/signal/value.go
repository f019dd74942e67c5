package signal

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// Canonical validates the value of a signal, and returns it without white space and with sorted keys. Clients in different
// languages can then repeat each other's signals.
func Canonical(value json.RawMessage) ([]byte, error) {
	const maxEscapeBytes = 6 // for one byte, as in \u003c
	if len(value) > maxEscapeBytes*clientwire.MaxSignalBytes {
		return nil, errTooLarge(len(value))
	}
	if len(value) == 0 {
		return []byte("true"), nil
	}
	var decoded any
	decoder := json.NewDecoder(bytes.NewReader(value))
	decoder.UseNumber()
	if err := decoder.Decode(&decoded); err != nil || decoded == nil {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "invalid signal value %.64q: send any JSON value except null, or omit it to send true", value)
	}
	var plain bytes.Buffer // the limit must not depend on the escapes that the sender has chosen
	encoder := json.NewEncoder(&plain)
	encoder.SetEscapeHTML(false)
	if err := encoder.Encode(decoded); err != nil {
		return nil, err
	}
	if size := min(len(value), plain.Len()-len("\n")); size > clientwire.MaxSignalBytes {
		return nil, errTooLarge(size)
	}
	return json.Marshal(decoded)
}

func errTooLarge(size int) error {
	return protocol.Errorf(protocol.CodePayloadTooLarge, "the value of the signal has %d bytes, which exceeds the limit of %d: store it elsewhere, and send a reference", size, clientwire.MaxSignalBytes)
}

// digestOf returns a hash of a canonical value, which is positive.
func digestOf(value []byte) int64 {
	sum := sha256.Sum256(value)
	return int64(binary.BigEndian.Uint64(sum[:])>>1 | 1)
}
