package admin

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"strings"

	"github.com/google/uuid"
	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// ExportDeadLetters writes the dead letters that match a selector to w as JSON Lines, with their
// headers and payloads, and returns their number. It holds one page in memory, and calls w.Write once
// for each page with complete lines, or with none if the page is empty.
//
// The export is complete if the error is nil. It fails with UNAVAILABLE if a broker cannot be read,
// with PAYLOAD_TOO_LARGE if a payload cannot be read in full, and with NOT_FOUND if the selector consists
// only of message ids and one of them has no dead letter.
func ExportDeadLetters(ctx context.Context, nc *nats.Conn, selector wire.DLQSelector, w io.Writer) (exported int64, err error) {
	missing := requiredIDs(selector)
	var lines bytes.Buffer
	for q := (wire.DLQSearchRequest{Selector: selector, Limit: MaxPage, Full: true, Unordered: true}); ; {
		page, err := SearchDeadLetters(ctx, nc, q)
		if err == nil {
			lines.Reset()
			err = encodePage(&lines, &page)
		}
		if err != nil {
			return exported, err
		}
		if _, err := w.Write(lines.Bytes()); err != nil {
			return exported, fmt.Errorf("failed to write the export: %w", err)
		}
		exported += int64(len(page.DeadLetters))
		for i := range page.DeadLetters {
			delete(missing, page.DeadLetters[i].MessageID)
		}
		if q.After = page.Next; q.After == "" {
			break
		}
	}
	for id := range missing {
		return exported, protocol.Errorf(protocol.CodeNotFound, "%d of the selected messages have no dead letter, such as %s (see waybill dlq ls)", len(missing), id)
	}
	return exported, nil
}

// requiredIDs returns the message ids of a selector that has no other condition.
func requiredIDs(s wire.DLQSelector) map[string]bool {
	if s.Queue+s.Topic+s.Execution+s.Cause+s.Error+s.Search+s.Task != "" || !s.Since.IsZero() || !s.Until.IsZero() || len(s.Filter)+len(s.Labels) > 0 {
		return nil
	}
	ids := map[string]bool{}
	for _, text := range s.MessageIDs {
		if id, err := uuid.Parse(text); err == nil { // the service rejects the others
			ids[id.String()] = true
		}
	}
	return ids
}

// encodePage writes one line for each dead letter, or returns an error if the page lacks anything.
func encodePage(w io.Writer, page *wire.DLQSearchPage) error {
	if len(page.UnavailableBrokers) > 0 {
		return protocol.Errorf(protocol.CodeUnavailable, "some brokers cannot be read: %s (try again, or select a queue on another broker)", strings.Join(page.UnavailableBrokers, "; "))
	}
	encoder := json.NewEncoder(w)
	encoder.SetEscapeHTML(false)
	for i := range page.DeadLetters {
		l := &page.DeadLetters[i]
		if l.Truncated {
			return protocol.Errorf(protocol.CodePayloadTooLarge, "the %d-byte payload of dead letter %s exceeds the NATS max_payload: read it with the broker's own tools, and exclude or discard it", l.SizeBytes, l.MessageID)
		}
		if err := encoder.Encode(l); err != nil {
			return err
		}
	}
	return nil
}
