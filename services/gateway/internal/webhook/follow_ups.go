package webhook

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"

	"github.com/waybill-mq/waybill/internal/ops/emit"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/typed"
)

const (
	// emitContentType marks a response whose body is {"emit": [...]}, with an emit.Message for each follow-up.
	emitContentType = "application/vnd.waybill.emit+json"
	// maxEmitBytes limits such a body. It has room for the largest acknowledgment in base64.
	maxEmitBytes = 8 << 20
)

// hasFollowUps reports whether resp is a successful response with follow-ups.
func hasFollowUps(resp *http.Response) bool {
	mediaType, _, _ := strings.Cut(resp.Header.Get("Content-Type"), ";")
	return outcomeOf(resp) == protocol.Acknowledged && strings.EqualFold(strings.TrimSpace(mediaType), emitContentType)
}

// readFollowUps passes the follow-ups in a response body to accept, and returns the outcome of the call. It returns
// an error unless the body is complete and valid, and all its follow-ups were accepted.
func readFollowUps(body io.Reader, accept func(*emit.Message) error) (protocol.Outcome, error) {
	data, err := io.ReadAll(io.LimitReader(body, maxEmitBytes+1))
	switch {
	case err != nil:
		return protocol.Failed, fmt.Errorf("failed to read the follow-ups: %w", err)
	case len(data) > maxEmitBytes:
		return protocol.Rejected, protocol.Errorf(protocol.CodePayloadTooLarge,
			"the follow-ups exceed %d bytes: emit a part, and a message that continues with the rest", maxEmitBytes)
	}
	if err := decodeFollowUps(data, accept); err != nil {
		return protocol.Rejected, err
	}
	return protocol.Acknowledged, nil
}

// decodeFollowUps decodes one message at a time, because a slice of many tiny ones would be far larger than data.
func decodeFollowUps(data []byte, accept func(*emit.Message) error) error {
	malformed := protocol.Errorf(protocol.CodeInvalidArgs, `invalid follow-ups: the body must be the JSON object {"emit": [...]} without other fields`)
	d := json.NewDecoder(bytes.NewReader(typed.TrimBOM(data)))
	d.DisallowUnknownFields()
	if !readTokens(d, json.Delim('{'), "emit", json.Delim('[')) {
		return malformed
	}
	for i := 0; d.More(); i++ {
		var m emit.Message
		if err := d.Decode(&m); err != nil {
			return protocol.Errorf(protocol.CodeInvalidArgs, "invalid follow-up emit[%d]: %v; set route, one of data, text and data_base64, and optionally headers", i, err)
		}
		if err := accept(&m); err != nil {
			return fmt.Errorf("invalid follow-up emit[%d]: %w", i, err)
		}
	}
	if !readTokens(d, json.Delim(']'), json.Delim('}')) {
		return malformed
	}
	if _, err := d.Token(); !errors.Is(err, io.EOF) {
		return malformed
	}
	return nil
}

// readTokens reports whether the next tokens of d are the given ones.
func readTokens(d *json.Decoder, tokens ...json.Token) bool {
	for _, want := range tokens {
		if got, err := d.Token(); err != nil || got != want {
			return false
		}
	}
	return true
}
