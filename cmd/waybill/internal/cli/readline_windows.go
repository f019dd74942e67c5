package cli

import (
	"bufio"
	"context"
	"os"
)

// readLine reads a line from a console. On Windows, Ctrl-C ends a blocked console read.
func readLine(_ context.Context, tty *os.File) (string, error) {
	return bufio.NewReader(tty).ReadString('\n')
}
