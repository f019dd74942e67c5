package backup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"time"

	"github.com/cenkalti/backoff/v5"
	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/filestore"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/storage/jslog"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// CreateOptions configures Create and Write.
type CreateOptions struct {
	// Overwrite allows replacing an existing file, which happens only once the new one is complete.
	Overwrite bool
	// Actor is the self-reported name of the operator, for the audit log.
	Actor    string
	Progress Progress // required
}

const (
	// maxAttempts limits how often a backup starts over because compaction overtook it.
	maxAttempts = 3
	// retryWindow is how long a request is repeated while the mesh is unavailable. It outlasts a failover.
	retryWindow    = 30 * time.Second
	requestTimeout = serveTimeout + 2*time.Second
)

// Create writes a consistent backup of the mesh on nc to the named file, with mode 0600. The file
// appears only once it is complete and synced. Create returns CONFLICT if the file exists, and
// UNAVAILABLE or TIMEOUT if the mesh does not respond for 30 s.
func Create(ctx context.Context, nc *nats.Conn, name string, o CreateOptions) (*Manifest, error) {
	if err := o.checkTarget(name); err != nil {
		return nil, err
	}
	for attempt := 1; ; attempt++ {
		m, err := o.createOnce(ctx, nc, name)
		if !errors.Is(err, ledger.ErrIncomplete) {
			return m, err
		}
		if attempt == maxAttempts {
			return nil, protocol.Errorf(protocol.CodeUnavailable, "the backup failed %d times: %v (check the logs of the mesh, then try again)", attempt, err)
		}
	}
}

// Write is like Create, but writes the backup to out and never starts over. The checksum is written last, so
// the output of a failed call cannot be restored.
func Write(ctx context.Context, nc *nats.Conn, out io.Writer, o CreateOptions) (*Manifest, error) {
	m, err := o.write(ctx, nc, out)
	if errors.Is(err, ledger.ErrIncomplete) {
		return nil, protocol.Errorf(protocol.CodeUnavailable, "the backup failed: %v (discard the output and try again)", err)
	}
	return m, err
}

func (o CreateOptions) checkTarget(name string) error {
	info, err := os.Lstat(name)
	switch {
	case errors.Is(err, os.ErrNotExist):
		return nil
	case err != nil:
		return err
	case !info.Mode().IsRegular():
		return protocol.Errorf(protocol.CodeInvalidArgs, "%s is not a regular file: name the backup file to create", name)
	case !o.Overwrite:
		return protocol.Errorf(protocol.CodeConflict, "%s already exists: choose another name, or replace it with --overwrite", name)
	}
	return nil
}

func (o CreateOptions) createOnce(ctx context.Context, nc *nats.Conn, name string) (*Manifest, error) {
	dir := filepath.Dir(name)
	temp, err := os.CreateTemp(dir, filepath.Base(name)+".*.partial")
	if err != nil {
		return nil, fmt.Errorf("failed to create the backup file: %w", err)
	}
	defer os.Remove(temp.Name()) //nolint:errcheck // it does not exist after the rename
	m, err := o.write(ctx, nc, temp)
	if err == nil {
		err = temp.Sync()
	}
	if closeErr := temp.Close(); err == nil {
		err = closeErr
	}
	if err == nil {
		err = o.checkTarget(name) // the file may have been created in the meantime
	}
	if err == nil {
		err = os.Rename(temp.Name(), name)
	}
	if err != nil {
		return nil, err
	}
	if runtime.GOOS == "windows" { // Windows cannot sync a directory
		return m, nil
	}
	return m, filestore.SyncPaths(dir)
}

func (o CreateOptions) write(ctx context.Context, nc *nats.Conn, out io.Writer) (*Manifest, error) {
	p, err := request[plan](ctx, nc, wire.SubjectBackupBegin, wire.BackupRequest{Actor: o.Actor})
	if err != nil {
		return nil, err
	}
	m := &p.Manifest
	if err := m.checkLevel("the mesh"); err != nil {
		return nil, err
	}
	if m.Format != formatVersion {
		return nil, protocol.Errorf(protocol.CodeUnsupported, "the mesh uses backup format %d, but this program uses %d: run waybill %s", m.Format, formatVersion, m.Version)
	}
	c := copier{nc: nc, progress: o.Progress, total: m.Bytes()}
	if c.file, err = newFileWriter(out); err != nil {
		return nil, err
	}
	var cut ledger.Cut
	for i := range m.Streams { // the buckets come first, so they are read right after the ranges
		s := &m.Streams[i]
		if j := slices.IndexFunc(p.Ranges, func(r ledger.Range) bool { return r.Stream == s.Name }); j >= 0 {
			err = cut.Scan(p.Ranges[j],
				func(from uint64) ([]jslog.Message, error) { return c.read(ctx, s.Name, from) },
				func(batch []jslog.Message) error { return c.write(s.Name, batch) })
		} else {
			s.Last, err = c.copyToEnd(ctx, s.Name)
		}
		if err != nil {
			return nil, err
		}
	}
	ends, err := cut.Ends()
	if err != nil {
		return nil, protocol.Errorf(protocol.CodeConflict, "the mesh cannot be backed up: %v", err)
	}
	for i := range m.Streams {
		m.Streams[i].Last = max(m.Streams[i].Last, ends[m.Streams[i].Name])
	}
	return m, c.file.finish(m)
}

// Bytes returns the approximate size of the backup's data without compression.
func (m *Manifest) Bytes() (n int64) {
	for _, s := range m.Streams {
		n += s.Bytes
	}
	return n
}

// copier moves batches from the mesh to a file.
type copier struct {
	nc          *nats.Conn
	file        *fileWriter
	progress    Progress
	done, total int64
}

func (c *copier) read(ctx context.Context, stream string, from uint64) ([]jslog.Message, error) {
	batch, err := request[mesh.Bytes](ctx, c.nc, wire.SubjectBackupRead, readRequest{Stream: stream, From: from})
	if err != nil {
		return nil, err
	}
	return decodeBatch(batch)
}

func (c *copier) write(stream string, batch []jslog.Message) error {
	for i := range batch {
		c.done += storedSize(&batch[i])
	}
	c.progress(min(c.done, c.total), c.total)
	return c.file.addBatch(stream, batch)
}

// storedSize returns the number of bytes that JetStream counts for a message.
func storedSize(m *jslog.Message) int64 {
	const overhead = 30
	return int64(overhead + len(m.Subject) + len(m.Header) + len(m.Data))
}

// copyToEnd copies a stream up to its current end, and returns the last sequence. An end that was
// determined in advance would omit a KV key that is rewritten in the meantime, because the write
// removes the key's earlier revision.
func (c *copier) copyToEnd(ctx context.Context, stream string) (last uint64, err error) {
	for more := true; more; {
		batch, err := c.read(ctx, stream, last+1)
		if err != nil {
			return 0, err
		}
		if n := len(batch); n > 0 && batch[n-1].Seq == 0 {
			batch, more = batch[:n-1], false
		}
		if len(batch) > 0 {
			last = batch[len(batch)-1].Seq
		}
		if err := c.write(stream, batch); err != nil {
			return 0, err
		}
	}
	return last, nil
}

// request sends a request to a registry, and repeats it during a failover. It does not wait for a
// mesh that has no registry when the backup begins.
func request[R any](ctx context.Context, nc *nats.Conn, subject string, q any) (R, error) {
	return backoff.Retry(ctx, func() (R, error) {
		ctx, cancel := context.WithTimeout(ctx, requestTimeout)
		defer cancel()
		reply, err := mesh.Request[R](ctx, nc, subject, q)
		code := protocol.CodeOf(err)
		if code != protocol.CodeUnavailable && code != protocol.CodeTimeout || nc.IsClosed() || subject == wire.SubjectBackupBegin && mesh.IsUndelivered(err) {
			return reply, backoff.Permanent(err)
		}
		return reply, err
	}, backoff.WithBackOff(backoff.NewConstantBackOff(time.Second)), backoff.WithMaxElapsedTime(retryWindow))
}
