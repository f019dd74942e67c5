package cli

import (
	"bytes"
	"errors"
	"fmt"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// watchFlags add --watch to a listing command.
type watchFlags struct {
	Watch    bool          `short:"w" help:"Refresh the output until Ctrl-C."`
	Interval time.Duration `default:"2s" help:"Refresh interval for --watch. Default 2s." placeholder:"TIME"`
}

const (
	clearScreen = "\x1b[H\x1b[2J"
	minInterval = 100 * time.Millisecond
)

// run calls list once, or with --watch repeatedly until Ctrl-C. On a terminal each listing replaces
// the previous one. An UNAVAILABLE or TIMEOUT error ends the command only if the first listing
// fails with it.
func (w *watchFlags) run(a *app, list func(a *app) error) error {
	if !w.Watch {
		return list(a)
	}
	if w.Interval < minInterval {
		return protocol.Errorf(protocol.CodeInvalidArgs, "invalid --interval %v: must be at least %v", w.Interval, minInterval)
	}
	tick := time.NewTicker(w.Interval)
	defer tick.Stop()
	for first := true; ; first = false {
		err := w.once(a, list)
		if a.ctx.Err() != nil {
			return nil
		}
		if err != nil && (first || !isTransient(err)) {
			return err
		}
		select {
		case <-tick.C:
		case <-a.ctx.Done():
			return nil
		}
	}
}

func isTransient(err error) bool {
	code := protocol.CodeOf(err)
	return code == protocol.CodeUnavailable || code == protocol.CodeTimeout
}

// once buffers one listing and writes it in a single call, so that the terminal does not flicker.
func (w *watchFlags) once(a *app, list func(a *app) error) error {
	var out, hints bytes.Buffer
	quiet := *a
	quiet.stdout, quiet.stderr = &out, &hints // hints are discarded, because they would repeat on every refresh
	err := list(&quiet)
	if errors.Is(err, errPartial) {
		err = nil
	}
	text, stdout := out.Bytes(), a.stdout
	if !a.flags.JSON {
		head := "every " + w.Interval.String() + ", at " + time.Now().Format(time.TimeOnly)
		if err != nil {
			head += ": " + printable(err.Error())
		}
		text = append([]byte(head+"\n\n"), text...)
		if isTerminal(a.stdout) {
			text, stdout = []byte(clearScreen+printable(string(text))), unfiltered(stdout)
		} else {
			text = append(text, '\n')
		}
	}
	if err != nil && a.flags.JSON {
		return err
	}
	if _, writeErr := stdout.Write(text); writeErr != nil {
		return fmt.Errorf("failed to write the output: %w", writeErr)
	}
	return err
}
