package filestore

import (
	"maps"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// maxReadErrors is the number of the server's read errors that one Check examines.
const maxReadErrors = 64

var (
	readErrorPattern = regexp.MustCompile(`malformed or corrupt message|corrupt (record )?state|loadBlock error`)
	blockNamePattern = regexp.MustCompile(`\d+\.blk`)
)

// ObserveLog takes a warning or an error from the server's log. If it reports unreadable data, the next Check reads
// the affected blocks from the disk. The message alone never counts as damage. ObserveLog does not block.
func (s *Store) ObserveLog(message string) {
	if !readErrorPattern.MatchString(message) {
		return
	}
	select {
	case s.readErrors <- message:
	default: // scrubbing finds whatever the other messages do not cover
	}
}

// selectSuspects discards the summaries of the blocks to which the read errors can refer. A message names a log, the
// file of a block, or both.
func (s *Store) selectSuspects() {
	for range len(s.readErrors) {
		message := <-s.readErrors
		file := blockNamePattern.FindString(message)
		logs := slices.DeleteFunc(slices.Collect(maps.Values(s.logs)), func(l *blockLog) bool { return !strings.Contains(message, l.name()) })
		if len(logs) == 0 && file != "" {
			logs = slices.Collect(maps.Values(s.logs))
		}
		for _, l := range logs {
			for _, b := range l.blocks {
				if file == "" || filepath.Base(b.file) == file {
					b.info = nil
				}
			}
		}
	}
}
