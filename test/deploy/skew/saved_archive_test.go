//go:build integration

package skew_test

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire/format"
)

// savedDir has one archive for each released format level, and their checksums. An archive holds a data directory, a
// backup of it, the mesh's configuration, the throwaway keys of its users, and a manifest.
const (
	savedDir      = "testdata/saved"
	checksumsFile = "SHA256SUMS"
	manifestFile  = "manifest.json"
	backupFile    = "backup.tar.zst"
)

// manifest holds what a check cannot know about an archive in advance.
type manifest struct {
	Commit      string    `json:"commit"` // of the programs and the SDK that wrote the data
	SavedAt     time.Time `json:"saved_at"`
	Tick        time.Time `json:"tick"`         // the next tick of the schedules
	FinishedJob string    `json:"finished_job"` // see backlog.App.Fill

	Level7 level7Manifest `json:"level7,omitzero"`
}

func archiveOf(level format.Level) string {
	return filepath.Join(savedDir, fmt.Sprintf("level-%d.tar.gz", level))
}

// savedLevels returns the levels that must have an archive. Only the newest level can be unreleased.
func savedLevels() (levels []format.Level) {
	for level := format.Oldest; level <= format.Newest; level++ {
		if _, err := os.Stat(archiveOf(level)); err == nil || level < format.Newest {
			levels = append(levels, level)
		}
	}
	return levels
}

func TestSavedData_IsNeverReplaced(t *testing.T) {
	listed, err := os.ReadFile(filepath.Join(savedDir, checksumsFile))
	must(t, err)
	archives := []string{firstArchive}
	for _, level := range savedLevels() {
		archives = append(archives, archiveOf(level))
	}
	var got strings.Builder
	for _, name := range archives {
		content, err := os.ReadFile(name)
		must(t, err)
		got.WriteString(checksumLine(name, content))
	}
	if got.String() != string(listed) {
		t.Errorf("got the archives\n%swant\n%sRestore them from git. Saved data is never regenerated or deleted.", &got, listed)
	}

	existing := filepath.Join(t.TempDir(), "level-6.tar.gz")
	must(t, os.WriteFile(existing, []byte("saved"), 0o600))
	err = pack(t.TempDir(), existing)
	if content, _ := os.ReadFile(existing); !errors.Is(err, fs.ErrExist) || string(content) != "saved" {
		t.Errorf("writing over an archive: got %v and the content %q, want a refusal", err, content)
	}
}

func checksumLine(archive string, content []byte) string {
	return fmt.Sprintf("%x  %s\n", sha256.Sum256(content), filepath.Base(archive))
}

// pack writes dir to a new archive, and adds it to the checksums beside it. It fails if the archive exists.
func pack(dir, archive string) error {
	var packed bytes.Buffer
	compressor := gzip.NewWriter(&packed)
	files := tar.NewWriter(compressor)
	if err := errors.Join(files.AddFS(os.DirFS(dir)), files.Close(), compressor.Close()); err != nil {
		return err
	}
	if err := writeFile(archive, os.O_EXCL, packed.Bytes()); err != nil {
		return err
	}
	return writeFile(filepath.Join(filepath.Dir(archive), checksumsFile), os.O_APPEND, []byte(checksumLine(archive, packed.Bytes())))
}

func writeFile(name string, flag int, content []byte) error {
	file, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|flag, 0o644)
	if err != nil {
		return err
	}
	_, err = file.Write(content)
	return errors.Join(err, file.Close())
}

// unpack extracts an archive into a temporary directory.
func unpack(t *testing.T, archive string) (dir string) {
	t.Helper()
	packed, err := os.ReadFile(archive)
	must(t, err)
	decompressor, err := gzip.NewReader(bytes.NewReader(packed))
	must(t, err)
	dir = t.TempDir()
	for files := tar.NewReader(decompressor); ; {
		header, err := files.Next()
		if errors.Is(err, io.EOF) {
			return dir
		}
		must(t, err)
		path := filepath.Join(dir, header.Name)
		if header.FileInfo().IsDir() {
			must(t, os.MkdirAll(path, 0o700))
			continue
		}
		content, err := io.ReadAll(files)
		must(t, err)
		must(t, os.WriteFile(path, content, 0o600))
	}
}
