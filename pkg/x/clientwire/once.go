package clientwire

import (
	"crypto/sha256"
	"encoding/hex"
	"strings"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// HeaderOnceKey holds the result of OnceKey. Of the messages with one key for one route of an execution, only the first
// is stored. The key lasts as long as the execution. The header is not delivered.
const HeaderOnceKey = "Waybill-Once-Key"

// OnceKey returns the value of HeaderOnceKey for any text. That is the text itself if it has 1 to 256 visible ASCII
// characters and does not start with "sha256:". Otherwise it is that prefix and the text's hash in lowercase hexadecimal.
func OnceKey(text string) string {
	const prefix = "sha256:"
	isVisible := !strings.ContainsFunc(text, func(r rune) bool { return r <= ' ' || r > '~' })
	if isVisible && text != "" && len(text) <= protocol.MaxUniqueKey && !strings.HasPrefix(text, prefix) {
		return text
	}
	sum := sha256.Sum256([]byte(text))
	return prefix + hex.EncodeToString(sum[:])
}
