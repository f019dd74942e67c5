package main

import (
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/waybill-mq/waybill/tools/toolcache"
)

var (
	goreleaser = toolcache.Program{Command: "goreleaser", Conda: "goreleaser=2.11.2", Go: "github.com/goreleaser/goreleaser/v2@v2.11.2"}
	syft       = toolcache.Program{Command: "syft", Conda: "syft=1.44.0", Go: "github.com/anchore/syft/cmd/syft@v1.44.0"}
)

// archives returns the directory of the files that a GitHub release offers.
func (s *stage) archives() string { return filepath.Join(s.dist, "archives") }

// buildArchives runs GoReleaser on the prepared modules, and moves its archives and SBOMs to
// s.dist. The build downloads modules into modCache, because the user's module cache would keep a
// version forever, even if it is never published or is built again from another commit.
func (s *stage) buildArchives(ctx context.Context, modCache string, log io.Writer) error {
	goreleaserPath, err := goreleaser.Path(ctx)
	if err != nil {
		return err
	}
	syftPath, err := syft.Path(ctx)
	if err != nil {
		return err
	}
	env, err := s.goEnv(ctx)
	if err != nil {
		return err
	}
	// In snapshot mode, GoReleaser needs no tag or remote and never publishes.
	cmd := exec.CommandContext(ctx, goreleaserPath, "release", "--snapshot", "--timeout=2h")
	cmd.Dir, cmd.Stdout, cmd.Stderr = s.source, log, log
	cmd.Cancel = func() error { return cmd.Process.Signal(os.Interrupt) } // lets GoReleaser stop its builds
	cmd.Env = append(append(cmd.Environ(), env...),
		"GOMODCACHE="+modCache, "GOFLAGS=-buildvcs=false -modcacherw", "VERSION="+s.version, "SERVICE="+s.service,
		"PATH="+os.Getenv("PATH")+string(filepath.ListSeparator)+filepath.Dir(syftPath))
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("GoReleaser failed, and dist/ was not changed: %w", err)
	}
	built := filepath.Join(s.source, "dist")
	checksums, err := os.ReadFile(filepath.Join(built, "checksums.txt"))
	if err != nil {
		return err
	}
	for line := range strings.Lines(string(checksums)) {
		_, name, _ := strings.Cut(strings.TrimSpace(line), "  ")
		if err := os.Rename(filepath.Join(built, name), filepath.Join(s.archives(), name)); err != nil {
			return err
		}
	}
	return nil
}

// writeChecksums lists the files of dir in its checksums.txt, in the format of sha256sum.
func writeChecksums(dir string) error {
	files, err := os.ReadDir(dir)
	if err != nil {
		return err
	}
	var checksums []byte
	for _, file := range files {
		data, err := os.ReadFile(filepath.Join(dir, file.Name()))
		if err != nil {
			return err
		}
		checksums = fmt.Appendf(checksums, "%x  %s\n", sha256.Sum256(data), file.Name())
	}
	return os.WriteFile(filepath.Join(dir, "checksums.txt"), checksums, 0o644)
}

// goEnv returns environment variables with which the go command takes Waybill's modules from s.dist, and
// other modules from the user's module cache or, failing that, from the configured proxy.
func (s *stage) goEnv(ctx context.Context) ([]string, error) {
	settings, err := output(ctx, s.dist, nil, "go", "env", "GOMODCACHE", "GOPROXY")
	if err != nil {
		return nil, err
	}
	modCache, proxy, _ := strings.Cut(settings, "\n")
	return []string{
		fmt.Sprintf("GOPROXY=file://%s/proxy,file://%s/cache/download,%s", s.dist, modCache, proxy),
		"GONOPROXY=none", "GONOSUMDB=" + modulePrefix, "GOWORK=off",
	}, nil
}
