// Package slowdisk delays or fails the fsync calls of child processes. It uses seccomp notifications, so it needs
// Linux 5.19 but no privileges, and it slows down no other system call.
package slowdisk

import (
	"context"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Disk controls the fsync calls of some processes, also after they have executed another program. The zero value
// passes them on unchanged.
type Disk struct {
	delay atomic.Int64
	errno atomic.Int32
}

// SetDelay adds delay to each later fsync.
func (d *Disk) SetDelay(delay time.Duration) { d.delay.Store(int64(delay)) }

// SetError makes each later fsync fail with errno, unless that is 0.
func (d *Disk) SetError(errno unix.Errno) { d.errno.Store(int32(errno)) }

// Start calls start in another goroutine, and adds the processes that it starts to d.
func (d *Disk) Start(t testing.TB, start func()) {
	t.Helper()
	started := make(chan bool, 1)
	ctx, cancel := context.WithCancel(context.WithoutCancel(t.Context())) // the processes' own cleanups come first
	var tasks sync.WaitGroup
	t.Cleanup(tasks.Wait)
	t.Cleanup(cancel)
	tasks.Go(func() {
		runtime.LockOSThread() // the filter belongs to this thread, which ends with the goroutine
		defer close(started)
		listener, err := installFilter()
		if err != nil {
			t.Errorf("failed to intercept fsync, which needs seccomp on Linux 5.19: %v", err)
			return
		}
		tasks.Go(func() { d.serve(ctx, listener) })
		start()
		started <- true
		<-ctx.Done() // a child process is killed when the thread that started it ends
	})
	if !<-started {
		t.FailNow()
	}
}

// installFilter returns a descriptor that receives the fsync calls of this thread and its future children.
func installFilter() (listener uintptr, err error) {
	filter := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS}, // loads the number of the system call
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: unix.SYS_FSYNC, Jf: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_USER_NOTIF},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ALLOW},
	}
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return 0, err
	}
	const flags = unix.SECCOMP_FILTER_FLAG_NEW_LISTENER | unix.SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	listener, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, flags, uintptr(unsafe.Pointer(&program)))
	if errno != 0 {
		return 0, errno
	}
	return listener, nil
}

// notification and response are seccomp_notif and seccomp_notif_resp of seccomp_unotify(2).
type (
	notification struct {
		id uint64
		_  [72]byte
	}
	response struct {
		id    uint64
		_     int64
		error int32
		flags uint32
	}
)

// serve lets each call continue or fail after the delay, until ctx ends.
func (d *Disk) serve(ctx context.Context, listener uintptr) {
	const pollMilliseconds = 100
	defer unix.Close(int(listener))
	var calls sync.WaitGroup
	defer calls.Wait()
	for ctx.Err() == nil {
		events := []unix.PollFd{{Fd: int32(listener), Events: unix.POLLIN}}
		if _, err := unix.Poll(events, pollMilliseconds); err != nil || events[0].Revents&unix.POLLIN == 0 {
			continue
		}
		var call notification
		if ioctl(listener, unix.SECCOMP_IOCTL_NOTIF_RECV, unsafe.Pointer(&call)) != 0 {
			continue // the call was interrupted
		}
		calls.Go(func() {
			<-time.After(time.Duration(d.delay.Load()))
			reply := response{id: call.id, error: -d.errno.Load()}
			if reply.error == 0 {
				reply.flags = unix.SECCOMP_USER_NOTIF_FLAG_CONTINUE
			}
			for ioctl(listener, unix.SECCOMP_IOCTL_NOTIF_SEND, unsafe.Pointer(&reply)) == unix.EINTR {
				continue
			}
		})
	}
}

func ioctl(fd, request uintptr, argument unsafe.Pointer) unix.Errno {
	_, _, errno := unix.Syscall(unix.SYS_IOCTL, fd, request, uintptr(argument))
	return errno
}
