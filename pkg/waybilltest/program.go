package waybilltest

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
)

const modulePrefix = "github.com/waybill-mq/waybill/"

// findProgram returns the path of the waybill program.
func findProgram() (string, error) {
	if name := os.Getenv("WAYBILL_PROGRAM"); name != "" {
		return exec.LookPath(name)
	}
	if path, err := exec.LookPath("waybill"); err == nil {
		return path, nil
	}
	return installOnce()
}

// installOnce serves all tests of the process, so the end of one test must not cancel it.
var installOnce = sync.OnceValues(func() (string, error) { return install(context.Background()) })

// install builds the program that matches the SDK into the user's cache. It does not change the application's module.
func install(ctx context.Context) (string, error) {
	listing, err := runGo(ctx, "", nil, "list", "-m", "-json", modulePrefix+"pkg")
	if err != nil {
		return "", err
	}
	var sdk struct {
		Dir     string `json:"Dir"`     //nolint:tagliatelle // the output of go list
		Version string `json:"Version"` //nolint:tagliatelle // the output of go list
	}
	if err := json.Unmarshal(listing, &sdk); err != nil {
		return "", err
	}
	cache, err := os.UserCacheDir()
	if err != nil {
		return "", err
	}
	bin := filepath.Join(cache, "waybill", "test", fmt.Sprintf("%.8x", sha256.Sum256([]byte(sdk.Dir+"@"+sdk.Version))))
	dir, target := "", modulePrefix+"cmd/waybill@"+sdk.Version
	if clone := filepath.Join(sdk.Dir, "..", "cmd", "waybill"); sdk.Dir != "" && exists(filepath.Join(clone, "go.mod")) {
		dir, target = clone, "."
	}
	// The application's flags, such as -mod=vendor, do not apply to the program's module.
	if _, err := runGo(ctx, dir, []string{"GOBIN=" + bin, "GOWORK=off", "GOFLAGS=-buildvcs=false"}, "install", target); err != nil {
		return "", err
	}
	return exec.LookPath(filepath.Join(bin, "waybill"))
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

func runGo(ctx context.Context, dir string, env []string, args ...string) ([]byte, error) {
	var stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, "go", args...) //nolint:gosec // the arguments are constants and the module's version
	cmd.Dir, cmd.Stderr = dir, &stderr
	cmd.Env = append(cmd.Environ(), env...)
	output, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("%v: %w: %s", cmd, err, bytes.TrimSpace(stderr.Bytes()))
	}
	return output, nil
}
