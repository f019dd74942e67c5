package harness

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
)

// runVariable names the environment variable that holds a unique id of one `make test`.
const runVariable = "WAYBILL_TEST_RUN"

// buildOncePerRun calls build, unless another test package of the same run has built the programs in dir. Even with
// nothing to compile, go build needs over a second of CPU time. It always calls build if run is empty. The caller must
// hold the lock of dir.
func buildOncePerRun(run, dir string, programs []string, build func() error) error {
	if run == "" {
		return build()
	}
	path := filepath.Join(dir, filepath.Base(programs[0])+".stamp")
	if saved, err := os.ReadFile(path); err == nil {
		if stamp, err := stampOf(run, dir, programs); err == nil && slices.Equal(stamp, saved) {
			return nil
		}
	}
	if err := build(); err != nil {
		return err
	}
	stamp, err := stampOf(run, dir, programs)
	if err != nil {
		return err
	}
	return os.WriteFile(path, stamp, 0o600)
}

// stampOf identifies a run and the files of its programs, which another checkout can replace during the run.
func stampOf(run, dir string, programs []string) ([]byte, error) {
	stamp := []byte(run)
	for _, p := range programs {
		info, err := os.Stat(filepath.Join(dir, filepath.Base(p)))
		if err != nil {
			return nil, err
		}
		stamp = fmt.Append(stamp, " ", info.ModTime().UnixNano(), info.Size())
	}
	return stamp, nil
}
