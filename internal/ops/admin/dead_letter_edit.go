package admin

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/ops/triage"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// ImportResult counts the dead letters of an import.
type ImportResult struct {
	Imported int64 `json:"imported"`
	Skipped  int64 `json:"skipped"` // already in the dead-letter queue
}

const (
	// maxImportBytes limits the lines of one import request, unless a single line is longer.
	maxImportBytes = 2 << 20
	// importTimeout limits one import request, which may have to read a queue's dead letters on a
	// remote broker.
	importTimeout = 2 * time.Minute
)

// ImportDeadLetters reads exported dead letters as JSON Lines and stores them in batches. It skips
// empty lines and dead letters that the mesh already has. It stops at the first line that cannot be
// stored, with an error that names the line and states what was stored before it.
func ImportDeadLetters(ctx context.Context, nc *nats.Conn, r io.Reader, actor string) (ImportResult, error) {
	maxRequest := int(nc.MaxPayload())
	im := importer{nc: nc, request: wire.DLQImportRequest{Actor: actor}, maxBytes: min(maxImportBytes, maxRequest/2)}
	lines := bufio.NewScanner(r)
	lines.Buffer(nil, maxRequest)
	line := 1
	for ; lines.Scan(); line++ {
		if len(bytes.TrimSpace(lines.Bytes())) == 0 {
			continue
		}
		letter, size, err := decodeLine(lines.Bytes())
		if err != nil && lines.Err() != nil {
			break // the line is incomplete because reading failed
		}
		if err != nil {
			return im.stop(ctx, line, err)
		}
		if err := im.add(ctx, line, letter, size); err != nil {
			return im.result, err
		}
	}
	switch err := lines.Err(); {
	case errors.Is(err, bufio.ErrTooLong):
		return im.stop(ctx, line, protocol.Errorf(protocol.CodePayloadTooLarge, "the line is longer than %d bytes: write one dead letter per line", maxRequest))
	case err != nil:
		return im.stop(ctx, line, protocol.Errorf(protocol.CodeInvalidArgs, "failed to read the input: %v", err))
	}
	err := im.flush(ctx)
	return im.result, err
}

// decodeLine decodes one dead letter and returns its size in a request, which escaping can make larger
// than the line.
func decodeLine(line []byte) (letter protocol.DeadLetter, size int, err error) {
	d := json.NewDecoder(bytes.NewReader(line))
	d.DisallowUnknownFields()
	if err = d.Decode(&letter); err == nil && len(bytes.TrimSpace(line[d.InputOffset():])) > 0 {
		err = errors.New("more text follows the object")
	}
	if err != nil {
		return letter, 0, protocol.Errorf(protocol.CodeInvalidArgs, "invalid dead letter (%.200v): write one JSON object per line, as waybill dlq export does", err)
	}
	triage.JoinStack(&letter)
	encoded, err := json.Marshal(letter)
	return letter, len(encoded), err
}

// importer collects dead letters into requests.
type importer struct {
	nc       *nats.Conn
	maxBytes int
	result   ImportResult

	request wire.DLQImportRequest
	lines   []int // line number of each dead letter in request
	bytes   int
}

func (im *importer) add(ctx context.Context, line int, letter protocol.DeadLetter, size int) error {
	if len(im.lines) == wire.MaxDLQImport || im.bytes+size > im.maxBytes {
		if err := im.flush(ctx); err != nil {
			return err
		}
	}
	im.request.DeadLetters, im.lines, im.bytes = append(im.request.DeadLetters, letter), append(im.lines, line), im.bytes+size
	return nil
}

// flush sends the collected dead letters.
func (im *importer) flush(ctx context.Context) error {
	if len(im.lines) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, importTimeout)
	defer cancel()
	reply, err := mesh.Call(ctx, im.nc, wire.OpDLQImport, im.request)
	if code := protocol.CodeOf(err); mesh.IsUndelivered(err) || code == protocol.CodeUnsupported || code == protocol.CodeForbidden {
		return im.failure(im.lines[0], err, notStored)
	}
	if err != nil {
		return im.failure(im.lines[0], err, fmt.Sprintf("the lines up to %d may have been stored, and later ones were not", im.lines[len(im.lines)-1]))
	}
	im.result.Imported += reply.Imported
	im.result.Skipped += reply.Skipped
	if reply.Refusal != nil {
		return im.failure(im.lines[min(int(reply.Imported+reply.Skipped), len(im.lines)-1)], reply.Refusal, notStored)
	}
	im.request.DeadLetters, im.lines, im.bytes = im.request.DeadLetters[:0], im.lines[:0], 0
	return nil
}

// stop stores the lines before an invalid one, and returns the error for the first line that failed.
func (im *importer) stop(ctx context.Context, line int, cause error) (ImportResult, error) {
	if err := im.flush(ctx); err != nil {
		return im.result, err
	}
	return im.result, im.failure(line, cause, notStored)
}

const notStored = "this line and later ones were not stored"

func (im *importer) failure(line int, cause error, rest string) error {
	if errors.Is(cause, context.Canceled) {
		return fmt.Errorf("import stopped at line %d: %w", line, cause)
	}
	e := protocol.AsError(cause)
	return protocol.Errorf(e.Code, "import stopped at line %d: %s; before it, %d were imported and %d already existed; %s; importing again creates no duplicates",
		line, e.Message, im.result.Imported, im.result.Skipped, rest)
}
