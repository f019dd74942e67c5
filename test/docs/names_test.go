package docs

import (
	"io/fs"
	"path"
	"regexp"
	"strings"
	"testing"
)

const (
	requirementsPage = "test/docs/requirements.md"
	threatsPage      = "docs/development/threats.md"
	conformanceDir   = "test/brokers/brokertest"

	// inapplicableRequirement is the only requirement that may lack a test.
	inapplicableRequirement = "B108"
)

var (
	requirementRow = regexp.MustCompile(`(?m)^\| ([A-Z]\d+) \| .* \| (.*) \|$`)
	threatRow      = regexp.MustCompile(`(?m)^\| (.*) \| .* \| (.*) \|$`)
	testFunc       = regexp.MustCompile(`(?m)^func ((?:Test|Fuzz|Benchmark)\w+)\(`)
	testMention    = regexp.MustCompile(`\b(?:Test|Fuzz|Benchmark)[A-Z]\w+`)
	nameLiteral    = regexp.MustCompile(`"(\w[\w ]*)"`)
	caseEntry      = regexp.MustCompile(`\{(?:name: )?"(\w+)",`)
)

// testNames holds the names that one package defines.
type testNames struct {
	tests    map[string]bool
	subtests map[string]bool // possible subtest names: string literals and the names of testdata files
}

// In the requirements page's table, each cell of the Tests column holds groups separated by "; ". A
// group is a list of links, or a location followed by test names separated by ", ". A location is a
// package directory in backticks or the word "conformance".
func TestRequirements_NameExistingTests(t *testing.T) {
	page := readFile(t, requirementsPage)
	rows := requirementRow.FindAllStringSubmatch(page, -1)
	if want := strings.Count(page, "\n| ") - strings.Count(page, "\n| ID "); len(rows) != want || want == 0 {
		t.Fatalf("parsed %d rows of %s, want %d", len(rows), requirementsPage, want)
	}
	cases := conformanceCases(t)
	packages := map[string]testNames{"conformance": {tests: cases}}
	for _, row := range rows {
		id, cell := row[1], row[2]
		if id == inapplicableRequirement {
			continue
		}
		for group := range strings.SplitSeq(cell, "; ") {
			if strings.HasPrefix(group, "[") {
				continue // TestLinks_Resolve checks links
			}
			location, list, _ := strings.Cut(group, " ")
			dir := strings.Trim(location, "`")
			if _, ok := packages[dir]; !ok {
				packages[dir] = loadNames(t, dir)
			}
			for name := range strings.SplitSeq(list, ", ") {
				if !packages[dir].has(name, cases) {
					t.Errorf("%s: %s has no test %q", id, dir, name)
				}
			}
		}
	}
}

// Every threat must name at least one test, in the notation of the requirements page.
func TestThreatModel_NamesExistingTests(t *testing.T) {
	text := readFile(t, threatsPage)
	rows := threatRow.FindAllStringSubmatch(text, -1)
	if want := strings.Count(text, "\n| "); len(rows) != want || want == 0 {
		t.Fatalf("parsed %d rows of %s, want %d", len(rows), threatsPage, want)
	}
	for _, row := range rows {
		threat, cell := row[1], row[2]
		if threat == "Threat" {
			continue // a table's header
		}
		for group := range strings.SplitSeq(cell, "; ") {
			location, list, _ := strings.Cut(group, " ")
			names := loadNames(t, strings.Trim(location, "`"))
			for name := range strings.SplitSeq(list, ", ") {
				if !names.has(name, nil) {
					t.Errorf("%s: %s has no test %q", threat, location, name)
				}
			}
		}
	}
}

// Any page may mention a test, as long as a Go file or one of the page's own examples defines it.
func TestPages_MentionExistingTests(t *testing.T) {
	defined := map[string]bool{}
	for _, file := range findFiles(t, ".", "_test.go") {
		addMatches(defined, testFunc, readFile(t, file))
	}
	for _, page := range findFiles(t, ".", ".md") {
		text := readFile(t, page)
		for _, name := range testMention.FindAllString(text, -1) {
			if !defined[name] && !strings.Contains(text, "func "+name+"(") && !selectsTest(text, name, defined) {
				t.Errorf("%s: test %s does not exist", page, name)
			}
		}
	}
}

// selectsTest reports whether text passes name to -run and name is the prefix of a defined test.
func selectsTest(text, name string, defined map[string]bool) bool {
	if !strings.Contains(text, "-run "+name) {
		return false
	}
	for test := range defined {
		if strings.HasPrefix(test, name) {
			return true
		}
	}
	return false
}

// has reports whether the package defines name, a test with optional subtests. A subtest of TestConformance must be
// one of the conformance cases.
func (n testNames) has(name string, cases map[string]bool) bool {
	parts := strings.Split(name, "/")
	for _, subtest := range parts[1:] {
		found := n.subtests[subtest]
		if parts[0] == "TestConformance" {
			found = subtest == "Parallel" || cases[subtest]
		}
		if !found {
			return false
		}
	}
	return n.tests[parts[0]]
}

// loadNames reads the test files in dir, regardless of their build tags.
func loadNames(t *testing.T, dir string) testNames {
	t.Helper()
	names := testNames{tests: map[string]bool{}, subtests: map[string]bool{}}
	for _, file := range glob(t, dir+"/*_test.go") {
		source := readFile(t, file)
		addMatches(names.tests, testFunc, source)
		addMatches(names.subtests, nameLiteral, source)
	}
	for _, file := range glob(t, dir+"/testdata/*") {
		names.subtests[strings.TrimSuffix(path.Base(file), path.Ext(file))] = true
	}
	return names
}

func conformanceCases(t *testing.T) map[string]bool {
	t.Helper()
	cases := map[string]bool{}
	for _, file := range glob(t, conformanceDir+"/*.go") {
		addMatches(cases, caseEntry, readFile(t, file))
	}
	return cases
}

// addMatches adds the first group of each match to names. Like go test, it replaces spaces with underscores.
func addMatches(names map[string]bool, pattern *regexp.Regexp, source string) {
	for _, match := range pattern.FindAllStringSubmatch(source, -1) {
		names[strings.ReplaceAll(match[1], " ", "_")] = true
	}
}

func glob(t *testing.T, pattern string) []string {
	t.Helper()
	files, err := fs.Glob(repo, pattern)
	if err != nil {
		t.Fatal(err)
	}
	return files
}
