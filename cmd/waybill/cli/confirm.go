package cli

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

var errDeclined = errors.New("not confirmed; nothing was changed")

// confirmFlag adds --yes to a command that deletes messages in bulk.
type confirmFlag struct {
	Yes bool `short:"y" help:"Delete without asking for confirmation. The command asks only if stdin is a terminal."`
}

// confirm asks on the terminal whether to perform action, and returns errDeclined unless the answer
// is yes. With --yes, or if stdin is not a terminal, it returns nil without asking. If affected is
// not nil, it returns the number of messages to show in the question.
func (f *confirmFlag) confirm(a *app, action string, affected func(context.Context) (int64, error)) error {
	tty, isFile := a.stdin.(*os.File)
	if f.Yes || !isFile || !isTerminal(tty) {
		return nil
	}
	if affected != nil {
		if n, err := affected(a.ctx); err == nil && n > 0 { // 0 may mean that a broker is unavailable
			action += " (" + plural(n, "message", "messages") + ")"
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

// readLine reads a line from a terminal. It polls for input because a signal, such as Ctrl-C,
// cancels ctx but does not interrupt a blocked read.
func readLine(ctx context.Context, tty *os.File) (string, error) {
	const pollInterval = 100 * time.Millisecond
	fd := int(tty.Fd())
	for ctx.Err() == nil {
		var readable unix.FdSet
		readable.Set(fd)
		timeout := unix.NsecToTimeval(pollInterval.Nanoseconds())
		n, err := unix.Select(fd+1, &readable, nil, nil, &timeout)
		if err != nil && !errors.Is(err, unix.EINTR) {
			return "", err
		}
		if n > 0 {
			return bufio.NewReader(tty).ReadString('\n')
		}
	}
	return "", ctx.Err()
}
