package cli

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
)

var errDeclined = errors.New("not confirmed; nothing was changed")

// confirmFlag adds --yes to a command that deletes messages in bulk.
type confirmFlag struct {
	Yes bool `short:"y" help:"Delete without asking for confirmation. The command asks only if stdin is a terminal."`
}

// deletion describes a bulk deletion that the user must confirm.
type deletion struct {
	// action is the question without its question mark, such as "Discard the dead letters".
	action string
	// count, if not nil, returns the number of messages to show in the question.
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
	var affected int64
	if d.count != nil {
		affected, _ = d.count(a.ctx) // best effort: the deletion reports its own errors
	}
	action := d.action
	if affected > 0 { // 0 is not shown, because it may mean that a broker is unavailable
		action += " (" + plural(affected, "message", "messages") + ")"
	} else if d.check != nil {
		if err := d.check(); err != nil {
			return err
		}
	}
	_, _ = fmt.Fprintf(a.stderr, "%s? This cannot be undone. [y/N] ", action)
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
