package dlq

import (
	"fmt"

	"github.com/klauspost/compress/zstd"

	"github.com/waybill-mq/waybill/internal/storage/message"
)

// The original payload of an edited message is stored as a Zstandard frame whose dictionary is the
// current payload. A small edit therefore costs few bytes, and a payload of the maximum size can be
// edited although two copies of it would not fit into a ledger commit.

// originalDictID is the dictionary ID in the stored frames.
const originalDictID = 1

// setOriginal stores the original payload in m, whose Body must not change afterwards.
func setOriginal(m *message.Message, original []byte) error {
	encoder, err := zstd.NewWriter(nil, zstd.WithEncoderDictRaw(originalDictID, m.Body), zstd.WithEncoderConcurrency(1), zstd.WithLowerEncoderMem(true))
	if err != nil {
		return err
	}
	m.Original = encoder.EncodeAll(original, nil)
	return encoder.Close()
}

// originalOf returns the payload that an edited message had before its first edit, and nil if the
// message was never edited.
func originalOf(m *message.Message) ([]byte, error) {
	if m.Edits == 0 {
		return nil, nil
	}
	decoder, err := zstd.NewReader(nil, zstd.WithDecoderDictRaw(originalDictID, m.Body), zstd.WithDecoderConcurrency(1))
	if err != nil {
		return nil, err
	}
	defer decoder.Close()
	original, err := decoder.DecodeAll(m.Original, nil)
	if err != nil {
		return nil, fmt.Errorf("failed to decode the original payload of message %s: %w", m.ID, err)
	}
	return original, nil
}
