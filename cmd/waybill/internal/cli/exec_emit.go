package cli

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"os"

	"github.com/waybill-mq/waybill/internal/ops/emit"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/x/typed"
)

// maxEmitLine allows for a payload of the default maximum size in which JSON escapes every byte.
const maxEmitLine = 8 << 20

// withEmitFile calls run with the path of an empty file and, if run succeeds, emits the follow-ups in that file.
// The path is empty if d cannot have follow-ups.
func withEmitFile(d *client.Delivery, run func(path string) error) error {
	if d.Route == "" {
		return run("")
	}
	f, err := os.CreateTemp("", "waybill-emit-")
	if err != nil {
		return fmt.Errorf("failed to create the file for WAYBILL_EMIT (set TMPDIR to a writable directory): %w", err)
	}
	defer os.Remove(f.Name()) //nolint:errcheck // the command may have removed it
	if err := f.Close(); err != nil {
		return err
	}
	if err := run(f.Name()); err != nil {
		return err
	}
	return emitFile(d, f.Name())
}

// emitFile emits each line of a file. An invalid line rejects d, so that no follow-up is stored.
func emitFile(d *client.Delivery, path string) error {
	f, err := os.Open(path) // by name, because the command may have replaced the file
	if err != nil {
		return fmt.Errorf("failed to read WAYBILL_EMIT: %w", err)
	}
	defer f.Close() //nolint:errcheck // the file is only read
	emitter, lines := emit.NewEmitter(d), bufio.NewScanner(f)
	lines.Buffer(nil, maxEmitLine)
	for n := 1; lines.Scan(); n++ {
		if err := emitLine(emitter, bytes.TrimSpace(typed.TrimBOM(lines.Bytes()))); err != nil {
			return client.Reject(rejectedError{fmt.Errorf("line %d of WAYBILL_EMIT: %w", n, err)})
		}
	}
	if errors.Is(lines.Err(), bufio.ErrTooLong) {
		return client.Reject(rejectedError{fmt.Errorf("a line of WAYBILL_EMIT exceeds %d bytes: emit a reference to the data", maxEmitLine)})
	}
	return lines.Err()
}

func emitLine(emitter *emit.Emitter, line []byte) error {
	if len(line) == 0 {
		return nil
	}
	m, err := parseMessageLine(line)
	if err != nil {
		return err
	}
	return emitter.Emit(&m)
}

func parseMessageLine(line []byte) (m emit.Message, _ error) {
	const remedy = `write one object per line, such as {"route":"parse","text":"a.txt"}`
	decoder := json.NewDecoder(bytes.NewReader(line))
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(&m); err != nil {
		return m, fmt.Errorf("%w: %s", err, remedy)
	}
	if decoder.InputOffset() < int64(len(line)) {
		return m, errors.New("text follows the JSON object: " + remedy)
	}
	return m, nil
}
