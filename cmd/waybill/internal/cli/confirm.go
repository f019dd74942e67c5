package cli

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

var (
	errDeclined   = errors.New("not confirmed; nothing was changed")
	errNoSnapshot = errors.New("the dry run has returned no snapshot")
)

// confirmFlag adds --yes to a command that deletes messages in bulk.
type confirmFlag struct {
	Yes bool `short:"y" help:"Delete without asking for confirmation. The command asks only if stdin is a terminal."`
}

// deletion describes a bulk deletion that the user must confirm.
type deletion struct {
	// action is the question without its question mark, such as "Discard the dead letters".
	action string
	// pin, if not nil, counts the messages with a dry run, and limits the deletion to them unless it returns an error.
	pin func() (int64, error)
	// count, if not nil, returns the present number of messages if the deletion cannot be limited.
	count func(context.Context) (int64, error)
	// check, if not nil, returns an error if the deletion cannot succeed, for example because its
	// queue does not exist. It is skipped if count finds messages.
	check func() error
}

// confirm asks on the terminal whether to perform d, and returns errDeclined unless the answer is
// yes. If d.check fails, confirm returns that error without asking. With --yes, or if stdin is not
// a terminal, it returns nil immediately.
func (f *confirmFlag) confirm(a *app, d deletion) error {
	tty, isFile := a.stdin.(*os.File)
	if f.Yes || !isFile || !isTerminal(tty) {
		return nil
	}
	question, affected := d.question(a)
	if affected == 0 && d.check != nil {
		if err := d.check(); err != nil {
			return err
		}
	}
	_, _ = fmt.Fprintf(a.stderr, "%s [y/N] ", question)
	answer, err := readLine(a.ctx, tty)
	if err != nil {
		a.hintf("") // end the line of the question
		return errDeclined
	}
	if answer = strings.ToLower(strings.TrimSpace(answer)); answer != "y" && answer != "yes" {
		return errDeclined
	}
	return nil
}

// question returns the text of the question and the number of messages in it. Unless the deletion is limited to that
// number, the text includes a warning. Counting is best effort, because the deletion reports its own errors.
func (d *deletion) question(a *app) (text string, affected int64) {
	if d.pin != nil {
		n, err := d.pin()
		if err == nil {
			return d.action + " (" + plural(n, "message", "messages") + ")? This cannot be undone.", n
		}
		if protocol.CodeOf(err) == protocol.CodeUnsupported {
			a.hintf("warning: %s", protocol.AsError(err).Message)
		}
	}
	if d.count == nil {
		return d.action + "? This cannot be undone.", 0
	}
	text = d.action
	if affected, _ = d.count(a.ctx); affected > 0 { // 0 is not shown, because it may mean that a broker is unavailable
		text += " (currently " + plural(affected, "message", "messages") + ")"
	}
	return text + "? This includes any that arrive before you confirm, and cannot be undone.", affected
}

// pinTo stores the snapshot of a dry run in the deletion's request, and returns the error for deletion.pin.
func pinTo(field *string, snapshot string, err error) error {
	switch {
	case err != nil:
		return err
	case snapshot == "":
		return errNoSnapshot
	}
	*field = snapshot
	return nil
}
