package main

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"
)

// Rows that indicators refer to.
const (
	residentRow = "peak RSS per message"
	peakRow     = "peak RSS"
	restartRow  = "restart"
	readRow     = "reading the files"
)

var (
	backlogRows = []row{{residentRow, "B"}, {"live heap per message", "B"}, {peakRow, "MiB"}}
	restartRows = []row{{restartRow, "s"}, {readRow, "s"}, {"files", "MiB"}}
)

// backlog measures the server's memory with n queued messages and no worker. The values per message
// are the growth during the second half of the backlog, which excludes fixed costs and bounded caches.
func backlog(n int) func(ctx context.Context, m *measurement) ([]float64, error) {
	return func(ctx context.Context, m *measurement) ([]float64, error) {
		f := newFlow(m.broker, 1, 128)
		addHalf := func() (usage, error) {
			if err := f.fill(ctx, n/2); err != nil {
				return usage{}, err
			}
			return m.server.usageAfterGC()
		}
		before, err := addHalf()
		if err != nil {
			return nil, err
		}
		var after usage
		_, err = m.timed(ctx, func() (_ int, err error) {
			after, err = addHalf()
			return n / 2, err
		})
		growth := func(from, to uint64) float64 { return (float64(to) - float64(from)) / float64(n/2) }
		return []float64{1024 * growth(before.PeakRSS, after.PeakRSS), growth(before.Heap, after.Heap), float64(after.PeakRSS) / 1024}, err
	}
}

// restart kills a mesh that has a backlog of large messages. It measures the time to read the mesh's
// files once, and the time from starting the mesh until it is ready and reports the whole backlog.
// Both start with the files evicted from the page cache. The costs are those of publishing the
// backlog, but the server's profiles cover the restart.
func restart(ctx context.Context, m *measurement) ([]float64, error) {
	if err := setWindow(m.broker, smallWindow); err != nil {
		return nil, err
	}
	f := newFlow(m.broker, 1, largePayload)
	n := m.settings.RestartMiB * mebibyte / largePayload
	if _, err := m.timed(ctx, func() (int, error) { return n, f.fill(ctx, n) }); err != nil {
		return nil, err
	}
	if err := m.broker.close(ctx); err != nil {
		return nil, err
	}
	m.server.kill()
	size, read, err := readUncached(m.server.dir)
	if err != nil {
		return nil, err
	}
	sys := m.system
	if m.profiles != "" {
		sys.serve = append([]string{sys.serve[0], "--profile-start=" + m.profiles + "-server"}, sys.serve[1:]...)
	}
	began := time.Now()
	if err := m.server.start(ctx, sys); err != nil {
		return nil, err
	}
	if f.broker, err = sys.connect(ctx, m.server.url); err != nil {
		return nil, err
	}
	m.broker = f.broker
	err = awaitRemaining(ctx, f.broker, n, 0)
	return []float64{time.Since(began).Seconds(), read.Seconds(), float64(size) / mebibyte}, err
}

// readUncached returns the size of the files below dir and the time to read them from the disk, one
// after another. It leaves them evicted from the page cache.
func readUncached(dir string) (size int64, took time.Duration, err error) {
	buffer := make([]byte, mebibyte)
	err = filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.Type().IsRegular() {
			return err
		}
		file, err := os.Open(path)
		if err != nil {
			return err
		}
		defer file.Close()
		evict := func() error { return unix.Fadvise(int(file.Fd()), 0, 0, unix.FADV_DONTNEED) }
		if err := errors.Join(file.Sync(), evict()); err != nil { // dirty pages cannot be evicted
			return err
		}
		began := time.Now()
		// The wrappers hide WriteTo and ReadFrom, which would replace buffer with a small one.
		n, err := io.CopyBuffer(struct{ io.Writer }{io.Discard}, struct{ io.Reader }{file}, buffer)
		size, took = size+n, took+time.Since(began)
		return errors.Join(err, evict())
	})
	return size, took, err
}

// idle measures the kilobytes per second that a mesh without messages or workers writes to its disk.
func idle(ctx context.Context, m *measurement) ([]float64, error) {
	if err := sleep(ctx, m.settings.Idle/4); err != nil { // excludes the writes that follow the start
		return nil, err
	}
	took, err := m.timed(ctx, func() (int, error) { return 0, sleep(ctx, m.settings.Idle) })
	return []float64{float64(m.cost.Server.Written) / 1000 / took.Seconds()}, err
}

func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
