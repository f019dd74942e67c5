package live

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"syscall"
)

// ports returns n consecutive free ports below the ephemeral range. Otherwise a client that retries
// a stopped server could be assigned the server's port and connect to itself.
func ports(n int) ([]string, error) {
	const lowest, highest = 20000, 32000
	for range 100 {
		first := lowest + rand.IntN(highest-lowest-n)
		if !portsFree(first, n) {
			continue
		}
		found := make([]string, n)
		for i := range found {
			found[i] = strconv.Itoa(first + i)
		}
		return found, nil
	}
	return nil, fmt.Errorf("no %d consecutive free ports between %d and %d", n, lowest, highest)
}

func portsFree(first, n int) bool {
	for port := first; port < first+n; port++ {
		fd, err := bindSocket(port, 0)
		if err != nil || syscall.Close(fd) != nil {
			return false
		}
	}
	return true
}

// bindSocket binds a socket to port without listening. If reuseAddr is 0, it fails while any other
// socket is bound to the port, including one from bindSocket.
func bindSocket(port, reuseAddr int) (int, error) {
	fd, err := syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM, 0)
	if err != nil {
		return 0, err
	}
	syscall.CloseOnExec(fd)
	err = errors.Join(
		syscall.SetsockoptInt(fd, syscall.SOL_SOCKET, syscall.SO_REUSEADDR, reuseAddr),
		syscall.Bind(fd, &syscall.SockaddrInet4{Port: port, Addr: [4]byte{127, 0, 0, 1}}),
	)
	if err != nil {
		return 0, errors.Join(err, syscall.Close(fd))
	}
	return fd, nil
}

// reserve binds the ports of a killed server so that other tests do not take them. It skips ports
// that are already taken. Connections to reserved ports are refused.
func (s *server) reserve() {
	for _, setting := range s.environment {
		name, value, _ := strings.Cut(setting, "=")
		port, err := strconv.Atoi(value)
		if err != nil || !strings.HasSuffix(name, "_PORT") {
			continue
		}
		if fd, err := bindSocket(port, 1); err == nil {
			s.reserved = append(s.reserved, fd)
		}
	}
}

// release closes the sockets that reserve opened.
func (s *server) release() (err error) {
	for _, fd := range s.reserved {
		err = errors.Join(err, syscall.Close(fd))
	}
	s.reserved = nil
	return err
}
