//go:build unix

package cli

import (
	"os"
	"strconv"

	"golang.org/x/sys/unix"
)

// shutDownSockets ends the connections and listeners that this process has opened. An exit or an exec closes them only
// after all threads have ended, and a thread that writes to a hung disk cannot end.
func shutDownSockets() {
	entries, _ := os.ReadDir("/dev/fd") // on failure, peers and clients notice the silence after a few seconds
	for _, entry := range entries {
		fd, _ := strconv.Atoi(entry.Name())
		// An inherited descriptor, such as the socket of the system log, lacks FD_CLOEXEC.
		if flags, err := unix.FcntlInt(uintptr(fd), unix.F_GETFD, 0); err == nil && flags&unix.FD_CLOEXEC != 0 {
			_ = unix.Shutdown(fd, unix.SHUT_RDWR) // fails for other files
		}
	}
}
