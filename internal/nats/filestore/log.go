package filestore

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"
)

// metadata is the part of meta.inf that this package uses.
type metadata struct {
	Name              string            `json:"name"`
	Created           time.Time         `json:"created"`
	Compression       string            `json:"compression"`
	Replicas          int               `json:"num_replicas"`
	MaxAge            int64             `json:"max_age"`
	MaxMsgsPerSubject int64             `json:"max_msgs_per_subject"`
	Labels            map[string]string `json:"metadata"`
}

// blockLog is the directory of a stream or a Raft group. Both store their records in numbered blocks.
type blockLog struct {
	dir       string
	isRaft    bool
	meta      metadata
	sum       string   // the checksum of meta
	linkedSum string   // the checksum of verifiedMetaFile, once this process has created it
	blocks    []*block // in ascending order
}

func (l *blockLog) name() string { return filepath.Base(l.dir) }

func (l *blockLog) blockFile(number int) string {
	return filepath.Join(l.dir, "msgs", strconv.Itoa(number)+".blk")
}

func (l *blockLog) newBlock(number int) *block {
	return &block{file: l.blockFile(number), number: number, isRaft: l.isRaft, hash: newHash(l.name() + "-" + strconv.Itoa(number))}
}

// isCompressed reports whether the blocks are compressed, as those of another application's stream may be.
func (l *blockLog) isCompressed() bool {
	return l.meta.Compression != "" && l.meta.Compression != "none"
}

// isAppendOnly reports whether only purges remove messages, as in the stream of a ledger.
func (l *blockLog) isAppendOnly() bool { return l.meta.MaxAge <= 0 && l.meta.MaxMsgsPerSubject <= 0 }

// listBlocks updates l.blocks from the directory, without reading them.
func (l *blockLog) listBlocks() error {
	files, err := listDir(filepath.Join(l.dir, "__new_msgs__")) // replaces msgs when a purge finishes
	if err == nil && len(files) == 0 {
		files, err = listDir(filepath.Join(l.dir, "msgs"))
	}
	known := make(map[string]*block, len(l.blocks))
	for _, b := range l.blocks {
		known[b.file] = b
	}
	l.blocks = nil
	for _, file := range files {
		if b := known[file]; b != nil {
			l.blocks = append(l.blocks, b)
		} else if number, err := strconv.Atoi(strings.TrimSuffix(filepath.Base(file), ".blk")); err == nil {
			b = l.newBlock(number)
			b.file, l.blocks = file, append(l.blocks, b)
		}
	}
	slices.SortFunc(l.blocks, func(a, b *block) int { return a.number - b.number })
	return err
}

// readBlocks updates the summaries of the blocks, using the given number of goroutines.
func (l *blockLog) readBlocks(ctx context.Context, readers int) error {
	if err := l.listBlocks(); err != nil {
		return err
	}
	var group errgroup.Group
	for first := range readers {
		group.Go(func() error {
			for i := first; i < len(l.blocks) && ctx.Err() == nil; i += readers {
				if err := l.blocks[i].refresh(); errors.Is(err, os.ErrNotExist) {
					l.blocks[i] = nil // deleted since it was listed
				} else if err != nil {
					return err
				}
			}
			return ctx.Err()
		})
	}
	err := group.Wait()
	l.blocks = slices.DeleteFunc(l.blocks, func(b *block) bool { return b == nil })
	return err
}

// invalidate makes the next readBlocks read every block from the disk.
func (l *blockLog) invalidate() {
	for _, b := range l.blocks {
		b.info = nil
	}
}

// hasData reports whether any block is not empty.
func (l *blockLog) hasData() bool {
	return l.listBlocks() != nil || slices.ContainsFunc(l.blocks, func(b *block) bool {
		info, err := os.Stat(b.file)
		return err != nil || info.Size() > 0
	})
}

// sync flushes the blocks as of their last read, the metadata and the directories that lead to them.
func (l *blockLog) sync(root string) error {
	var paths []string
	for _, b := range l.blocks {
		if !b.isSynced {
			paths = append(paths, b.file)
		}
	}
	paths = append(paths, filepath.Join(l.dir, metaFile), filepath.Join(l.dir, metaSumFile))
	for dir := filepath.Join(l.dir, "msgs"); dir != root; dir = filepath.Dir(dir) {
		paths = append(paths, dir)
	}
	if err := SyncPaths(paths...); err != nil {
		return err
	}
	for _, b := range l.blocks {
		b.isSynced = true
	}
	return nil
}

// prefix is the part of a log that precedes its first invalid record.
type prefix struct {
	blocks          []*block
	torn            *block   // the last of blocks, if an invalid record follows its valid ones
	rest            []*block // the blocks after torn
	messages        spans
	last, tombstone uint64 // the highest sequences
}

// prefixOf returns the valid prefix of blocks.
func prefixOf(blocks []*block) (p prefix) {
	for i, b := range blocks {
		p.blocks, p.last, p.tombstone = blocks[:i+1], max(p.last, b.last()), max(p.tombstone, b.tombstone)
		for _, r := range b.messages {
			p.messages = p.messages.add(r.first, r.last)
		}
		if b.end != endsCleanly {
			p.torn, p.rest = b, blocks[i+1:]
			break
		}
	}
	return p
}

// hasRecordsAfter reports whether a valid record follows the prefix. That is damage if every write was synced.
func (p *prefix) hasRecordsAfter() bool {
	return p.torn != nil && (p.torn.end == endsCorrupt || slices.ContainsFunc(p.rest, func(b *block) bool { return b.valid > 0 }))
}

// corruption describes the invalid record that ends the prefix.
func (p *prefix) corruption() error {
	return damagef(p.torn.file, "the record at byte %d is corrupt", p.torn.valid)
}

// missingError describes the loss of seq from p, which is l's valid prefix, and names the most likely file.
func (l *blockLog) missingError(p *prefix, seq uint64) error {
	if p.torn != nil && seq > p.messages.last() {
		return p.corruption()
	}
	file := filepath.Join(l.dir, "msgs")
	for i, b := range p.blocks {
		if i > 0 && b.number > p.blocks[i-1].number+1 {
			file = l.blockFile(b.number - 1)
		}
		if b.messages.first() > seq {
			break
		}
		file = b.file
	}
	return damagef(file, "sequence %d is missing", seq)
}
