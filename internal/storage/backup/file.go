// Package backup copies a running mesh to a file, and restores such a file into an empty JetStream.
//
// The registry serves the stores' contents (source.go), because users cannot reach JetStream. The
// client reads them, determines where each ledger stream must end (create.go), and writes the file
// (file.go). Restore recreates the streams with their original sequences (restore.go, upload.go).
// A backup for another shard count is first rewritten (convert.go).
package backup

import (
	"archive/tar"
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"hash"
	"io"
	"os"
	"path"
	"time"

	"github.com/klauspost/compress/zstd"

	"github.com/waybill-mq/waybill/internal/storage/jslog"
	"github.com/waybill-mq/waybill/internal/storage/pbwire"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// A backup file is a tar archive compressed with zstd. It holds batches of messages, named
// <stream>/<first sequence>, and then the manifest. A trailer follows, which zstd tools skip: the
// SHA-256 hash of all preceding bytes.
const (
	formatVersion = 1
	manifestName  = "manifest.json"
	trailerPrefix = "\x50\x2a\x4d\x18\x20\x00\x00\x00" // the header of a skippable zstd frame of 32 bytes
	trailerSize   = int64(len(trailerPrefix) + sha256.Size)
	// maxEntrySize (twice the largest max_payload of NATS) and maxBatchLength limit the memory that a
	// crafted file can take.
	maxEntrySize   = 128 << 20
	maxBatchLength = 1 << 16
)

// Progress receives the number of bytes processed so far and the approximate total.
type Progress func(done, total int64)

// fileWriter writes a backup file.
type fileWriter struct {
	out        io.Writer
	sum        hash.Hash
	compressor *zstd.Encoder
	archive    *tar.Writer
}

func newFileWriter(out io.Writer) (*fileWriter, error) {
	sum := sha256.New()
	// Without concurrency, the encoder has no goroutines and need not be closed after a failure.
	compressor, err := zstd.NewWriter(io.MultiWriter(out, sum), zstd.WithEncoderConcurrency(1), zstd.WithEncoderLevel(zstd.SpeedFastest))
	return &fileWriter{out: out, sum: sum, compressor: compressor, archive: tar.NewWriter(compressor)}, err
}

func (w *fileWriter) add(name string, content []byte) error {
	if err := w.archive.WriteHeader(&tar.Header{Name: name, Mode: 0o600, Size: int64(len(content)), ModTime: time.Now()}); err != nil {
		return err
	}
	_, err := w.archive.Write(content)
	return err
}

func (w *fileWriter) addBatch(stream string, batch []jslog.Message) error {
	if len(batch) == 0 {
		return nil
	}
	var content []byte
	for i := range batch {
		content = appendMessage(content, &batch[i])
	}
	return w.add(fmt.Sprintf("%s/%020d", stream, batch[0].Seq), content)
}

func (w *fileWriter) finish(m *Manifest) error {
	manifest, err := json.MarshalIndent(m, "", "  ")
	if err != nil {
		return err
	}
	if err := errors.Join(w.add(manifestName, manifest), w.archive.Close(), w.compressor.Close()); err != nil {
		return err
	}
	_, err = w.out.Write(w.sum.Sum([]byte(trailerPrefix)))
	return err
}

// File is a backup file that has been verified.
type File struct {
	Manifest Manifest

	name       string // identifies the backup in errors
	content    *os.File
	size       int64
	mustRemove bool // content is a temporary file
}

// Open opens a backup file and verifies all of it. It returns NOT_FOUND if the file does not exist,
// INVALID_ARGS if it is truncated, altered or not a backup, and UNSUPPORTED if this build does not support
// its file format or the format level of its mesh.
func Open(ctx context.Context, name string, progress Progress) (*File, error) {
	content, err := os.Open(name)
	if errors.Is(err, os.ErrNotExist) {
		return nil, protocol.Errorf(protocol.CodeNotFound, "backup file %s does not exist", name)
	}
	if err != nil {
		return nil, err
	}
	f := &File{name: name, content: content}
	if err := f.verify(ctx, progress); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

// Read is like Open for a backup that is read from in. It copies the backup to a temporary file, because a restore
// reads it more than once. name identifies the backup in errors.
func Read(ctx context.Context, name string, in io.Reader, progress Progress) (*File, error) {
	f, err := createTemp()
	if err != nil {
		return nil, err
	}
	f.name = name
	for err == nil {
		_, err = io.CopyN(f.content, in, batchBytes)
		err = cmp.Or(context.Cause(ctx), err)
	}
	if errors.Is(err, io.EOF) {
		err = f.verify(ctx, progress)
	} else {
		err = fmt.Errorf("failed to copy %s to a temporary file: %w", name, err)
	}
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

// Close closes the file.
func (f *File) Close() error {
	err := f.content.Close()
	if f.mustRemove {
		return errors.Join(err, os.Remove(f.content.Name()))
	}
	return err
}

func (f *File) verify(ctx context.Context, progress Progress) error {
	info, err := f.content.Stat()
	if err != nil {
		return err
	}
	f.size = info.Size()
	var (
		manifest []byte
		found    inventory
		flaw     error // reported after the format, because a newer one may have other entries
	)
	err = f.scan(ctx, progress, func(name string, content []byte) error {
		if name == manifestName {
			manifest = content
		} else if flaw == nil {
			flaw = found.add(path.Dir(name), content)
		}
		return nil
	})
	if err != nil {
		return err
	}
	if err = json.Unmarshal(manifest, &f.Manifest); f.Manifest.Format > formatVersion {
		return protocol.Errorf(protocol.CodeUnsupported, "%s has backup format %d, but this version reads format %d: restore it with Waybill %s or later",
			f.name, f.Manifest.Format, formatVersion, f.Manifest.Version)
	} else if err != nil {
		return f.invalid(fmt.Errorf("invalid manifest: %w", err))
	}
	if err := f.Manifest.checkLevel(f.name); err != nil {
		return err
	}
	if err := cmp.Or(flaw, found.check(&f.Manifest)); err != nil {
		return f.invalid(err)
	}
	return nil
}

// checkLevel returns UNSUPPORTED if this build does not support the format level of the manifest's mesh.
// subject names the data in the error.
func (m *Manifest) checkLevel(subject string) error {
	if m.Mesh == nil {
		return nil // the inventory reports this
	}
	return format.Current().Check(subject, m.Mesh.Level)
}

func (f *File) invalid(cause error) error {
	return protocol.Errorf(protocol.CodeInvalidArgs, "%s is truncated, altered or not a Waybill backup (%v): use another copy of the file", f.name, cause)
}

// scan calls visit with every entry of the archive, and then verifies the file's hash.
func (f *File) scan(ctx context.Context, progress Progress, visit func(name string, content []byte) error) error {
	trailer := make([]byte, trailerSize)
	if _, err := f.content.ReadAt(trailer, f.size-trailerSize); err != nil || !bytes.HasPrefix(trailer, []byte(trailerPrefix)) {
		return f.invalid(errors.New("it does not end with a checksum"))
	}
	body, sum := io.NewSectionReader(f.content, 0, f.size-trailerSize), sha256.New()
	decompressor, err := zstd.NewReader(io.TeeReader(body, sum), zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(maxEntrySize))
	if err != nil {
		return err
	}
	defer decompressor.Close()
	for archive := tar.NewReader(decompressor); ctx.Err() == nil; {
		name, content, err := nextEntry(archive)
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return f.invalid(err)
		}
		if err := visit(name, content); err != nil {
			return err
		}
		done, _ := body.Seek(0, io.SeekCurrent) // cannot fail
		progress(done, f.size)
	}
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	if _, err := io.Copy(sum, body); err != nil {
		return err
	}
	if !bytes.Equal(sum.Sum([]byte(trailerPrefix)), trailer) {
		return f.invalid(errors.New("its SHA-256 checksum does not match"))
	}
	return nil
}

func nextEntry(archive *tar.Reader) (name string, content []byte, err error) {
	header, err := archive.Next()
	if err != nil {
		return "", nil, err
	}
	if header.Size > maxEntrySize {
		return "", nil, fmt.Errorf("an entry has %d bytes", header.Size)
	}
	content = make([]byte, header.Size)
	_, err = io.ReadFull(archive, content)
	return header.Name, content, err
}

// eachBatch calls visit with the file's batches of messages. The batches of a stream are adjacent
// and in order.
func (f *File) eachBatch(ctx context.Context, progress Progress, visit func(stream string, batch []jslog.Message) error) error {
	return f.scan(ctx, progress, func(name string, content []byte) error {
		if name == manifestName {
			return nil
		}
		batch, err := decodeBatch(content)
		if err != nil {
			return f.invalid(err)
		}
		return visit(path.Dir(name), batch)
	})
}

// appendMessage adds a message to a batch. Batches have the same encoding in files and in replies:
//
//	message Batch { repeated Message message = 1; }
//	message Message { uint64 seq = 1; fixed64 unix_nanos = 2; bytes subject = 3; bytes header = 4; bytes data = 5; }
func appendMessage(b []byte, m *jslog.Message) []byte {
	b, start := pbwire.BeginNested(b, 1)
	b = pbwire.AppendUint(b, 1, m.Seq)
	b = pbwire.AppendFixed(b, 2, uint64(m.Time.UnixNano()))
	b = pbwire.AppendString(b, 3, m.Subject)
	b = pbwire.AppendString(b, 4, m.Header)
	b = pbwire.AppendString(b, 5, m.Data)
	return pbwire.EndNested(b, start)
}

// decodeBatch returns messages that alias b.
func decodeBatch(b []byte) ([]jslog.Message, error) {
	var batch []jslog.Message
	all := pbwire.NewReader(b)
	for all.Next() {
		var m jslog.Message
		f := pbwire.NewReader(all.Slice())
		for f.Next() {
			switch f.Num {
			case 1:
				m.Seq = f.Uint()
			case 2:
				m.Time = time.Unix(0, int64(f.Uint()))
			case 3:
				m.Subject = string(f.Slice())
			case 4:
				m.Header = f.Slice()
			case 5:
				m.Data = f.Slice()
			}
		}
		if f.Err != nil {
			return nil, f.Err
		}
		if batch = append(batch, m); len(batch) > maxBatchLength {
			return nil, fmt.Errorf("a batch has more than %d messages", maxBatchLength)
		}
	}
	return batch, all.Err
}
