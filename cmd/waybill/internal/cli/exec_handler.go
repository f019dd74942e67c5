package cli

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/waybill-mq/waybill/internal/ops/blobref"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/tracing"
	"github.com/waybill-mq/waybill/pkg/x/typed"
)

const (
	// exitRejected is EX_DATAERR from sysexits.h. It marks the input as permanently invalid.
	exitRejected = 65
	// exitSnoozed is EX_TEMPFAIL. It snoozes the message if the last line on stderr is "snooze DURATION".
	exitSnoozed = 75
	// killDelay is the time between SIGTERM and SIGKILL for a canceled command.
	killDelay = 2 * time.Second
)

// shellCommand is the value of an --exec flag. On Windows, its Validate method rejects the flag.
type shellCommand string

// execHandler handles each message by running a shell command.
type execHandler struct {
	command        string
	natsURL        string // the command's WAYBILL_NATS
	stdout, stderr io.Writer
	mu             sync.Mutex // serializes writes to stdout and stderr
}

// handle runs the command for d and reports the outcome on stderr.
func (c *execHandler) handle(ctx context.Context, d *client.Delivery) error {
	began := time.Now()
	err := withResultsFile(ctx, d, func(resultsPath string) error {
		return withEmitFile(d, func(emitPath string) error {
			env := append(environment(d), "WAYBILL_EMIT="+emitPath, "WAYBILL_RESULTS="+resultsPath)
			if !d.KeepsResult() {
				return c.run(ctx, d.Data, env, &lockedWriter{mu: &c.mu, w: c.stdout})
			}
			result, err := c.runForResult(ctx, d.Data, env)
			if d.Route != "" && string(result) == "null\n" { // an empty result, as jq prints it
				result = []byte("null")
			}
			d.SetResult(result)
			return err
		})
	})
	c.report(d, began, err)
	return err
}

// runForResult runs the command once and returns its output. It prints the output only afterwards, because the command's
// pipe is closed killDelay after its exit. A slow reader of the worker's output would otherwise truncate the result.
func (c *execHandler) runForResult(ctx context.Context, input []byte, env []string) ([]byte, error) {
	result := &tailBuffer{limit: clientwire.MaxKeptResultBytes + 1} // a result of this size is reported as oversized
	printed := bufio.NewWriterSize(&lockedWriter{mu: &c.mu, w: c.stdout}, result.limit)
	err := c.run(ctx, input, env, io.MultiWriter(result, printed))
	_ = printed.Flush() // the result does not depend on the printed copy
	return result.b, err
}

// report prints the outcome of a delivery on stderr. err is the result of its command.
func (c *execHandler) report(d *client.Delivery, began time.Time, err error) {
	line := fmt.Sprintf("%s attempt %d of %d: %s after %v", d.ID, d.Attempt, d.MaxRetries, describeOutcome(err), time.Since(began).Round(time.Millisecond))
	if err != nil {
		line += ": " + abbreviate(err.Error(), 200)
	}
	_, _ = fmt.Fprintln(&lockedWriter{mu: &c.mu, w: c.stderr}, line)
}

// rejectedError is the error of a command that exited with exitRejected or wrote an invalid follow-up.
type rejectedError struct{ error }

// Unwrap returns the command's error.
func (e rejectedError) Unwrap() error { return e.error }

// commandError has the end of a failed command's stderr as its text, and the exit status as its cause.
type commandError struct {
	stderr string
	cause  error
}

func (e *commandError) Error() string { return e.stderr }

// Unwrap returns the exit status.
func (e *commandError) Unwrap() error { return e.cause }

// snoozedError is the error of a command that requested a snooze.
type snoozedError struct{ error }

func (e snoozedError) Unwrap() error { return e.error }

// snoozeIfRequested converts the error of a command that exited with exitSnoozed. Its text is the command's stderr.
func snoozeIfRequested(err error) error {
	stderr := strings.TrimSpace(err.Error())
	text, isRequested := strings.CutPrefix(stderr[strings.LastIndexByte(stderr, '\n')+1:], "snooze ")
	if !isRequested {
		return err
	}
	delay, invalid := typed.ParseDuration(text)
	if invalid != nil {
		return fmt.Errorf("invalid snooze duration %.64q: %w", text, invalid)
	}
	return snoozedError{client.Snooze(delay)}
}

// describeOutcome names the outcome of a delivery whose command returned err.
func describeOutcome(err error) string {
	_, isRejected := errors.AsType[rejectedError](err)
	_, isSnoozed := errors.AsType[snoozedError](err)
	switch {
	case err == nil:
		return "acknowledged"
	case isRejected:
		return "rejected"
	case isSnoozed:
		return "snoozed"
	case errors.Is(err, blobref.ErrUnreadable):
		return "handed back"
	case errors.Is(err, context.DeadlineExceeded):
		return "timed out"
	case errors.Is(err, context.Canceled):
		return "cancelled"
	default:
		return "failed"
	}
}

// run runs the command once.
func (c *execHandler) run(ctx context.Context, input []byte, env []string, stdout io.Writer) error {
	if _, isReference := blobref.Parse(input); isReference {
		return client.Incompatible(blobref.ErrUnreadable)
	}
	tail := &tailBuffer{limit: protocol.MaxErrorText}
	cmd, release, err := supervisedShell(ctx, c.command)
	if err != nil {
		return exitError(ctx, err, tail)
	}
	defer release()
	cmd.Stdin = bytes.NewReader(input) // the command may exit without reading its input
	cmd.Stdout = stdout
	cmd.Stderr = io.MultiWriter(tail, &lockedWriter{mu: &c.mu, w: c.stderr})
	cmd.Env = slices.Concat(environWithoutLogin(c.natsURL), env, tracing.Environment(ctx))
	cmd.WaitDelay = killDelay
	return exitError(ctx, cmd.Run(), tail)
}

// exitError converts the result of running a command to a handler error.
func exitError(ctx context.Context, err error, stderr *tailBuffer) error {
	failure, exited := errors.AsType[*exec.ExitError](err)
	switch {
	case err == nil, errors.Is(err, exec.ErrWaitDelay): // ErrWaitDelay: the command succeeded, but a background process kept its output open
		return nil
	case ctx.Err() != nil:
		return fmt.Errorf("%w: %w", context.Cause(ctx), ctx.Err())
	case exited && failure.ExitCode() == exitRejected:
		return client.Reject(rejectedError{stderr.errorOr(failure)})
	case exited && failure.ExitCode() == exitSnoozed:
		return snoozeIfRequested(stderr.errorOr(failure))
	case exited:
		return stderr.errorOr(failure)
	default:
		return fmt.Errorf("failed to run the command: %w", err)
	}
}

// environment returns the environment variables that describe d to the command.
func environment(d *client.Delivery) []string {
	headers := d.Headers()
	env := make([]string, 0, 6+len(headers))
	env = append(env,
		"WAYBILL_MESSAGE_ID="+d.ID,
		"WAYBILL_EXECUTION="+d.Execution,
		"WAYBILL_ROUTE="+d.Route,
		"WAYBILL_TOPIC="+d.Topic,
		"WAYBILL_ATTEMPT="+strconv.Itoa(d.Attempt),
		"WAYBILL_MAX_RETRIES="+strconv.Itoa(d.MaxRetries),
		"WAYBILL_GROUP="+d.Group,
		"WAYBILL_GENERATION="+strconv.Itoa(d.Generation),
		"WAYBILL_RESULT_COUNT="+resultCount(d),
		"WAYBILL_SKIPPED="+strconv.Itoa(d.Skipped()),
		"WAYBILL_SIGNAL="+d.Signal(),
	)
	for name, value := range headers {
		env = append(env, "WAYBILL_HEADER_"+envName(name)+"="+value)
	}
	return env
}

var notAlphanumeric = regexp.MustCompile(`[^A-Za-z0-9]`)

// envName converts a header name to upper case and replaces everything except letters and digits
// with underscores.
func envName(name string) string {
	return strings.ToUpper(notAlphanumeric.ReplaceAllString(name, "_"))
}

// lockedWriter serializes the writes of concurrent commands to one stream.
type lockedWriter struct {
	mu *sync.Mutex
	w  io.Writer
}

func (s *lockedWriter) Write(p []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.w.Write(p)
}

// tailBuffer keeps the last limit bytes written to it.
type tailBuffer struct {
	limit int
	b     []byte
}

func (t *tailBuffer) Write(p []byte) (int, error) {
	t.b = append(t.b, p...)
	if extra := len(t.b) - t.limit; extra > 0 {
		t.b = append(t.b[:0], t.b[extra:]...)
	}
	return len(p), nil
}

// errorOr returns the buffered text as an error, or err if the text is blank.
func (t *tailBuffer) errorOr(err error) error {
	if text := strings.TrimSpace(string(t.b)); text != "" {
		return &commandError{text, err}
	}
	return err
}
