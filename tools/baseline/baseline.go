// Package baseline provides the source code of the release that the working tree must stay compatible
// with. The file BASELINE in the repository root names that release in one line: VERSION COMMIT.
package baseline

import (
	"archive/zip"
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"

	"github.com/waybill-mq/waybill/tools/toolcache"
)

const fileName = "BASELINE"

var fileFormat = regexp.MustCompile(`^(\d+\.\d+\.\d+(?:-[0-9A-Za-z.-]+)?) ([0-9a-f]{40})\r?\n?$`)

// Release is a released commit in the history of a checkout.
type Release struct {
	Version string // such as 1.0.0 or 1.0.0-dev.1
	Commit  string // the full hash
	Root    string // the absolute path of the checkout, which contains the file BASELINE
}

// Read returns the baseline of the checkout that contains the working directory.
func Read() (Release, error) {
	dir, err := os.Getwd()
	if err != nil {
		return Release{}, err
	}
	for ; dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		text, err := os.ReadFile(filepath.Join(dir, fileName))
		if os.IsNotExist(err) {
			continue
		}
		if err != nil {
			return Release{}, err
		}
		match := fileFormat.FindSubmatch(text)
		if match == nil {
			return Release{}, fmt.Errorf("invalid %s %q: want one line with a version and a full commit hash, as `make baseline` writes it", filepath.Join(dir, fileName), text)
		}
		return Release{Version: string(match[1]), Commit: string(match[2]), Root: dir}, nil
	}
	return Release{}, fmt.Errorf("no %s file in the working directory or its parents: run this inside a Waybill checkout", fileName)
}

// Export returns a directory that holds the files of the baseline's commit. The directory is in the
// user's cache, so that Go's build cache serves every checkout. The first call creates it, and fails
// if the checkout lacks the commit. Several processes may call Export at the same time. Callers must
// not change the files.
func Export(ctx context.Context) (dir string, err error) {
	r, err := Read()
	if err != nil {
		return "", err
	}
	return r.Export(ctx)
}

// Export is like the function Export for the commit of r.
func (r Release) Export(ctx context.Context) (dir string, err error) {
	return toolcache.Install("baseline", []string{r.Commit}, func(dir string) error {
		files, err := r.archive(ctx)
		if err != nil {
			return err
		}
		return os.CopyFS(dir, files)
	})
}

func (r Release) archive(ctx context.Context) (*zip.Reader, error) {
	// safe.directory lets git read a checkout that belongs to another user, as it often does in a container.
	cmd := exec.CommandContext(ctx, "git", "-c", "safe.directory="+r.Root, "-C", r.Root, "archive", "--format=zip", "-0", r.Commit)
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	archive, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("failed to export the release %s (commit %s): %w: %s; this needs git and a clone with that commit, so run `git fetch --unshallow` in a shallow clone",
			r.Version, r.Commit, err, bytes.TrimSpace(stderr.Bytes()))
	}
	return zip.NewReader(bytes.NewReader(archive), int64(len(archive)))
}
