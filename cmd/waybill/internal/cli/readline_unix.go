//go:build unix

package cli

import (
	"bufio"
	"context"
	"errors"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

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
