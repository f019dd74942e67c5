// Package snapshot limits a bulk action to the messages that its dry run has counted.
//
// The dry run returns a snapshot with its count, and the client sends that snapshot with the action. The mesh stores
// nothing in between. A snapshot needs no signature, because it can only narrow the selection of its request.
package snapshot

import (
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"strings"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// maxBytes limits an encoded snapshot, so that it fits into one NATS message and one HTTP request.
const maxBytes = 512 << 10

type token[B any] struct {
	Request string `json:"request"` // digest of the request's selection
	Bounds  B      `json:"bounds"`
}

func digest(selection any) (string, error) {
	encoded, err := json.Marshal(selection)
	return fmt.Sprintf("%.8x", sha256.Sum256(encoded)), err
}

// Encode returns a snapshot that holds bounds, and is valid only with an equal selection. It contains no comma. Encode
// returns UNSUPPORTED if the bounds are too large.
func Encode[B any](selection any, bounds B) (string, error) {
	request, err := digest(selection)
	if err != nil {
		return "", err
	}
	encoded, err := json.Marshal(token[B]{request, bounds})
	if base64.RawURLEncoding.EncodedLen(len(encoded)) > maxBytes {
		return "", protocol.Errorf(protocol.CodeUnsupported, "the selected messages are too scattered for a snapshot of %d KiB: select fewer queues, or act without a snapshot", maxBytes>>10)
	}
	return base64.RawURLEncoding.EncodeToString(encoded), err
}

// Decode reverses Encode and Bind. It returns INVALID_ARGS if text is malformed or belongs to another selection. The
// service that receives text from a client must also call CheckStorage.
func Decode[B any](selection any, text string) (none B, _ error) {
	request, err := digest(selection)
	if err != nil {
		return none, err
	}
	if _, unbound, isBound := strings.Cut(text, storageSeparator); isBound {
		text = unbound
	}
	var t token[B]
	encoded, err := base64.RawURLEncoding.DecodeString(text)
	if err != nil || json.Unmarshal(encoded, &t) != nil || t.Request != request {
		return none, protocol.Errorf(protocol.CodeInvalidArgs, "invalid snapshot, and nothing was changed: send the snapshot from the reply to a dry run, with the selection of that dry run")
	}
	return t.Bounds, nil
}
