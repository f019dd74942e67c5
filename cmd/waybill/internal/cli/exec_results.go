package cli

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"strconv"

	"github.com/waybill-mq/waybill/internal/ops/blobref"
	"github.com/waybill-mq/waybill/internal/ops/runs"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// omittedResultsPath does not exist, so a command that reads it fails with an error that names the cause. With an empty
// path, a command such as jq would read the payload instead.
const omittedResultsPath = "/no-results-were-kept/begin-the-run-with-waybill-execution-start"

// withResultsFile calls run with the path of a file that has all results of d's join. The path is empty unless d is the
// message of a join, so that a command cannot mistake any other message for an empty join.
func withResultsFile(ctx context.Context, d *client.Delivery, run func(path string) error) error {
	if d.Header(clientwire.HeaderResultsOmitted) != "" {
		return run(omittedResultsPath)
	}
	if !d.HasResults() {
		return run("")
	}
	f, err := os.CreateTemp("", "waybill-results-")
	if err != nil {
		return fmt.Errorf("failed to create the file for WAYBILL_RESULTS (set TMPDIR to a writable directory): %w", err)
	}
	defer os.Remove(f.Name()) //nolint:errcheck // the command may have removed it
	if err := cmp.Or(writeResults(ctx, d, f), f.Close()); err != nil {
		return fmt.Errorf("failed to write WAYBILL_RESULTS: %w", err)
	}
	return run(f.Name())
}

// resultCount returns the value of WAYBILL_RESULT_COUNT, which is empty if the number is unknown.
func resultCount(d *client.Delivery) string {
	if d.Header(clientwire.HeaderResultsOmitted) != "" {
		return ""
	}
	return strconv.Itoa(d.ResultCount())
}

// writeResults writes one line per result, in the form of an emit.Message.
func writeResults(ctx context.Context, d *client.Delivery, w io.Writer) error {
	buffered := bufio.NewWriter(w)
	lines := json.NewEncoder(buffered)
	lines.SetEscapeHTML(false)
	for result, err := range d.Results(ctx) {
		if err != nil {
			return err
		}
		if _, isReference := blobref.Parse(result.Data); isReference {
			return client.Incompatible(blobref.ErrUnreadable)
		}
		if err := lines.Encode(runs.Readable(protocol.StageMessage{Route: result.Route, Data: result.Data})); err != nil {
			return err
		}
	}
	return buffered.Flush()
}
