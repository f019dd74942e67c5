package docs

import (
	"fmt"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
)

const decisionsIndex = "docs/decisions/README.md"

var decisionRow = regexp.MustCompile(`(?m)^\| \[.*$`)

// The index must have one row for each record, with the record's number and title.
func TestDecisions_IndexMatchesRecords(t *testing.T) {
	rows := decisionRow.FindAllString(readFile(t, decisionsIndex), -1)
	for _, file := range glob(t, "docs/decisions/[0-9]*.md") {
		name := path.Base(file)
		digits, _, _ := strings.Cut(name, "-")
		number := strings.TrimLeft(digits, "0")
		firstLine, _, _ := strings.Cut(readFile(t, file), "\n")
		title, ok := strings.CutPrefix(firstLine, "# "+number+". ")
		if !ok {
			t.Errorf("%s: got heading %q, want one that starts with \"# %s. \"", file, firstLine, number)
		}
		want := fmt.Sprintf("| [%s](%s) | %s |", number, name, title)
		if i := slices.Index(rows, want); i >= 0 {
			rows = slices.Delete(rows, i, i+1)
		} else {
			t.Errorf("%s: missing row %q", decisionsIndex, want)
		}
	}
	for _, row := range rows {
		t.Errorf("%s: row %q is repeated or matches no record", decisionsIndex, row)
	}
}
