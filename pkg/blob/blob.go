// Package blob defines the store in which an application keeps large arguments and results (see App.Blobs in package
// app), and implements it on a directory. The module github.com/waybill-mq/waybill/pkg/s3blob implements it on S3.
package blob

import (
	"context"
	"crypto/rand"
	"errors"
	"io"
	"net/url"
	"os"
	"path/filepath"
	"runtime"
	"strings"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Store holds objects, each named by the SHA-256 of its content in 64 lowercase hexadecimal digits. Waybill validates the
// names and the content, and deletes nothing. The methods must be safe for concurrent use. They, and the reads
// of an object, must return when their context ends.
type Store interface {
	// Put stores an object atomically and durably. It writes an existing object again, which renews its age.
	Put(ctx context.Context, name string, data []byte) error
	// Get opens an object. The error wraps fs.ErrNotExist if there is none. Any other error counts as an outage.
	Get(ctx context.Context, name string) (io.ReadCloser, error)
}

// OpenDir returns the Store in a directory, which all producers and workers must share. location is a path or a file://
// URL. OpenDir creates the directory if necessary. It returns INVALID_ARGS for another URL, or if it cannot create it.
func OpenDir(location string) (Store, error) {
	path := location
	if location == "" || strings.Contains(location, "://") {
		u, err := url.Parse(location)
		if err != nil || u.Scheme != "file" || u.Host != "" || u.Path == "" {
			return nil, protocol.Errorf(protocol.CodeInvalidArgs, "invalid blob directory %q: use a path or file:///PATH, or package s3blob for s3://", location)
		}
		path = u.Path
	}
	path, err := filepath.Abs(path)
	if err == nil {
		err = os.MkdirAll(path, 0o777) //nolint:gosec // the umask decides whether the workers of other users have access
	}
	if err != nil {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "failed to create the blob directory %q: %v", location, err)
	}
	return directory{path: path, slots: make(chan struct{}, maxTransfers)}, nil
}

// maxTransfers limits the threads that a hung file system can block.
const maxTransfers = 64

type directory struct {
	path  string
	slots chan struct{}
}

// await runs transfer in a goroutine, and returns its one report or the error of ctx. A system call on a hung network
// mount cannot be interrupted, so the goroutine can outlast the call. It holds a slot until it ends.
func (d directory) await(ctx context.Context, transfer func(report chan<- error)) error {
	select {
	case d.slots <- struct{}{}:
	case <-ctx.Done():
		return ctx.Err()
	}
	report := make(chan error, 1)
	go func() {
		transfer(report)
		<-d.slots
	}()
	select {
	case err := <-report:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Get implements Store. It follows no symbolic link out of the directory.
func (d directory) Get(ctx context.Context, name string) (io.ReadCloser, error) {
	r, w := io.Pipe()
	err := d.await(ctx, func(report chan<- error) {
		file, err := d.open(name)
		report <- err
		if err != nil {
			return
		}
		stop := context.AfterFunc(ctx, func() { w.CloseWithError(ctx.Err()) })
		defer stop()
		_, err = io.Copy(w, file)
		w.CloseWithError(errors.Join(err, file.Close()))
	})
	if err != nil {
		return nil, err
	}
	return r, nil
}

func (d directory) open(name string) (*os.File, error) {
	root, err := os.OpenRoot(d.path)
	if err != nil { // not wrapped, because a missing directory is an outage instead of a missing object
		return nil, protocol.Errorf(protocol.CodeUnavailable, "failed to open the blob directory: %v", err)
	}
	defer root.Close() //nolint:errcheck // the directory is only read
	return root.Open(name)
}

// Put implements Store.
func (d directory) Put(ctx context.Context, name string, data []byte) error {
	return d.await(ctx, func(report chan<- error) { report <- d.write(name, data) })
}

func (d directory) write(name string, data []byte) error {
	file, err := os.Create(filepath.Join(d.path, ".tmp-"+rand.Text()))
	if err != nil {
		return err
	}
	_, err = file.Write(data)
	if err = errors.Join(err, file.Sync(), file.Close()); err == nil {
		err = os.Rename(file.Name(), filepath.Join(d.path, name))
	}
	if err != nil {
		return errors.Join(err, os.Remove(file.Name()))
	}
	return d.sync()
}

// sync makes a rename durable.
func (d directory) sync() error {
	if runtime.GOOS == "windows" { // it cannot sync a directory
		return nil
	}
	dir, err := os.Open(d.path)
	if err != nil {
		return err
	}
	return errors.Join(dir.Sync(), dir.Close())
}
