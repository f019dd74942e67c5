// Package make_test checks that the make targets select every test.
package make_test

import (
	"go/build"
	"io/fs"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/test/harness/repo"
)

var (
	testFunc = regexp.MustCompile(`(?ms)^func (Test\w+)\(\w+ \*testing\.T\) \{(?:[^\n]*\}$|.*?\n\})`)
	// soakSized matches the calls that make a test larger or longer in a soak run.
	soakSized = regexp.MustCompile(`\b(Soak|Rounds|Kills|soakOr|fuzzBudget|RunLargeHeadOfLine|RunMeshDelay|CheckRemoteRedrive)\(t\b`)
)

func TestSoak_HasAtMostTwelveParts(t *testing.T) {
	if got := strings.Fields(runMake(t, "list-soak")); len(got) == 0 || len(got) > 12 {
		t.Errorf("got the %d parts %v, want 1 to 12; use REPEAT to repeat a part", len(got), got)
	}
}

func TestSoak_RepeatsEveryPart(t *testing.T) {
	want := slices.Repeat(strings.Fields(runMake(t, "list-soak")), 3)
	_, got, _ := strings.Cut(runMake(t, "--dry-run", "soak", "REPEAT=3"), "run-parts.sh")
	if !slices.Equal(strings.Fields(got), want) {
		t.Errorf("got the parts %s, want %v", got, want)
	}
}

// The soak selects tests by name, so a new or renamed test could otherwise never run, or never run at full size.
func TestTargets_RunEveryTest(t *testing.T) {
	targets := strings.Fields(runMake(t, "list-test-all", "list-soak"))
	commands := parseCommands(runMake(t, append(targets, "test-kubernetes", "--dry-run")...))
	files := testFiles(t)
	if len(files) == 0 {
		t.Fatal("got no test files, want those of the repository")
	}
	for _, file := range files {
		source, err := os.ReadFile(repo.Path(file))
		if err != nil {
			t.Fatal(err)
		}
		compiling := slices.DeleteFunc(slices.Clone(commands), func(c testCommand) bool { return !c.compiles(t, file) })
		for _, match := range testFunc.FindAllStringSubmatch(string(source), -1) {
			name, needsSoak := match[1], soakSized.MatchString(match[0])
			switch {
			case !slices.ContainsFunc(compiling, func(c testCommand) bool { return c.selects(name) }):
				t.Errorf("%s: no target runs %s; select it in test/make", file, name)
			case needsSoak && !slices.ContainsFunc(compiling, func(c testCommand) bool { return c.isSoak && c.selects(name) }):
				t.Errorf("%s: no target runs %s at full size; select it in test/make/soak.mk", file, name)
			}
		}
	}
}

// runMake runs make in the repository's root, without the flags of a make that started this test.
func runMake(t *testing.T, args ...string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "make", args...)
	cmd.Dir, cmd.Stderr = repo.Root(), t.Output()
	cmd.Env = append(cmd.Environ(), "MAKEFLAGS=", "MAKELEVEL=")
	output, err := cmd.Output()
	if err != nil {
		t.Fatalf("make %v: %v", args, err)
	}
	return string(output)
}

// testFiles returns the paths of the repository's Go test files, relative to its root.
func testFiles(t *testing.T) (files []string) {
	t.Helper()
	err := fs.WalkDir(os.DirFS(repo.Root()), ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil || name == "." {
			return err
		}
		if entry.IsDir() && (entry.Name()[0] == '.' || slices.Contains([]string{"bin", "node_modules", "testdata"}, entry.Name())) {
			return fs.SkipDir
		}
		if strings.HasSuffix(name, "_test.go") {
			files = append(files, name)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return files
}

// testCommand is a `go test` command of a make target.
type testCommand struct {
	packages, tags []string
	run, skip      *regexp.Regexp // nil without the flag
	isSoak         bool
}

// parseCommands returns the `go test` commands in the output of make --dry-run. Their patterns must not contain spaces.
func parseCommands(output string) (commands []testCommand) {
	for line := range strings.Lines(output) {
		env, args, ok := strings.Cut(line, " test -count=1 ")
		if !ok {
			continue
		}
		c, previous := testCommand{isSoak: strings.Contains(env, "WAYBILL_SOAK=")}, ""
		for arg := range strings.FieldsSeq(args) {
			switch arg = strings.Trim(arg, "'"); {
			case previous == "-run":
				topLevel, _, _ := strings.Cut(arg, "/")
				c.run = regexp.MustCompile(topLevel)
			case previous == "-skip":
				c.skip = regexp.MustCompile(arg)
			case previous == "-tags":
				c.tags = strings.Split(arg, ",")
			case strings.HasPrefix(arg, "./"):
				c.packages = append(c.packages, strings.TrimPrefix(arg, "./"))
			}
			previous = arg
		}
		commands = append(commands, c)
	}
	return commands
}

// compiles reports whether the command compiles the test file on linux/amd64, where every suite can run.
func (c testCommand) compiles(t *testing.T, file string) bool {
	t.Helper()
	if !slices.ContainsFunc(c.packages, func(pattern string) bool {
		tree, isTree := strings.CutSuffix(pattern, "...")
		return pattern == path.Dir(file) || isTree && strings.HasPrefix(file, tree)
	}) {
		return false
	}
	platform := build.Default
	platform.GOOS, platform.GOARCH, platform.BuildTags = "linux", "amd64", c.tags
	matches, err := platform.MatchFile(filepath.Split(repo.Path(file)))
	if err != nil {
		t.Fatal(err)
	}
	return matches
}

// selects reports whether the command runs the top-level test, or some of its subtests.
func (c testCommand) selects(name string) bool {
	return (c.run == nil || c.run.MatchString(name)) && (c.skip == nil || !c.skip.MatchString(name))
}
