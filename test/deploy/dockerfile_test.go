//go:build integration

package deploy

import (
	"encoding/json"
	"go/version"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

const dockerfile = root + "/deploy/Dockerfile"

// instruction returns the arguments of the last instruction of a kind in a stage of the Dockerfile.
func instruction(t *testing.T, stage, kind string) (arguments string) {
	t.Helper()
	current := ""
	for line := range strings.Lines(strings.ReplaceAll(read(t, dockerfile), "\\\n", "")) {
		name, rest, _ := strings.Cut(strings.TrimSpace(line), " ")
		if name == "FROM" {
			_, current, _ = strings.Cut(rest, " AS ")
		}
		if name == kind && current == stage {
			arguments = rest
		}
	}
	if arguments == "" {
		t.Fatalf("the Dockerfile has no %s in the stage %q", kind, stage)
	}
	return arguments
}

func entrypoint(t *testing.T, stage string) (argv []string) {
	t.Helper()
	must(t, json.Unmarshal([]byte(instruction(t, stage, "ENTRYPOINT")), &argv))
	return argv
}

// The build's flags share no cache entry with other builds, so compiling would take minutes. With
// -n, go resolves every package, file and flag in the build context, but compiles nothing.
func TestDockerfile_BuildCommandResolvesProgramsAndWritesNotices(t *testing.T) {
	t.Parallel()
	script := regexp.MustCompile(`--mount=\S+`).ReplaceAllString(instruction(t, "build", "RUN"), "")
	dir := copyBuildContext(t)
	// The default program imports every service.
	programs := []string{strings.TrimPrefix(instruction(t, "build", "ARG"), "PROGRAM="), "./services/router/cmd/waybill-router"}
	for _, program := range programs {
		cmd := exec.Command("sh", "-ec", script)
		cmd.Dir, cmd.Env = dir, append(os.Environ(), "GOFLAGS=-n", "VERSION=v1.2.3", "PROGRAM="+program)
		plan, err := cmd.CombinedOutput()
		if err != nil || !strings.Contains(string(plan), "-X main.version=v1.2.3") || strings.Contains(string(plan), "runtime/cgo=") {
			t.Fatalf("%s: got %v, want a static program with a version; the output ends with:\n%s", program, err, plan[max(0, len(plan)-2000):])
		}
		notices := read(t, filepath.Join(dir, "THIRD_PARTY_NOTICES.txt"))
		hasGateway := program == programs[0]
		if !strings.Contains(notices, "The Apache Software Foundation") || strings.Contains(notices, "SmartBear") != hasGateway {
			t.Errorf("%s: got %d bytes of notices, want Pulsar's, and Swagger UI's only with the gateway", program, len(notices))
		}
	}
	for _, stage := range []string{"waybill", "service"} {
		if got, want := instruction(t, stage, "COPY"), "/src/LICENSE /src/THIRD_PARTY_NOTICES.txt"; !strings.Contains(got, want) {
			t.Errorf("stage %s: got COPY %s, want it to copy %s", stage, got, want)
		}
	}
}

// copyBuildContext copies the repository without the paths that the Dockerfile's ignore file lists.
func copyBuildContext(t *testing.T) string {
	t.Helper()
	dir, ignored := t.TempDir(), strings.Fields(read(t, dockerfile+".dockerignore"))
	must(t, fs.WalkDir(os.DirFS(root), ".", func(path string, entry fs.DirEntry, err error) error {
		skip := err == nil && (slices.Contains(ignored, path) || slices.Contains(ignored, "**/"+entry.Name()))
		switch {
		case skip && entry.IsDir():
			return fs.SkipDir
		case skip || err != nil:
			return err
		case entry.IsDir():
			return os.MkdirAll(filepath.Join(dir, path), 0o700)
		default:
			return os.WriteFile(filepath.Join(dir, path), []byte(read(t, filepath.Join(root, path))), 0o600)
		}
	}))
	return dir
}

func TestDockerfile_UsesRequiredGoAndNonRootUser(t *testing.T) {
	got := regexp.MustCompile(`^golang:(\d+\.\d+)-|$`).FindStringSubmatch(instruction(t, "build", "FROM"))[1]
	want := regexp.MustCompile(`(?m)^go (\S+)`).FindStringSubmatch(read(t, root+"/go.work"))[1]
	if "go"+got != version.Lang("go"+want) {
		t.Errorf("got Go %q, want the latest patch of the version that the tests use (%s)", got, want)
	}
	for _, stage := range []string{"waybill", "service"} {
		if got := instruction(t, stage, "USER"); got != "10001:10001" {
			t.Errorf("stage %s: got user %s, want 10001:10001", stage, got)
		}
	}
}
