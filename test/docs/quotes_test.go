package docs

import (
	"path"
	"slices"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/testkit/doctest"
)

// TestTutorial_WorksAsWritten in test/api/polyglot runs the files in examples/tutorial.
func TestTutorials_ShowTestedCode(t *testing.T) {
	var sources strings.Builder
	for _, file := range findFiles(t, "examples/tutorial", "") {
		sources.WriteString(collapseSpace(readFile(t, file)))
	}
	files := 0
	for _, page := range append(findFiles(t, "docs/tutorial", ".md"), "README.md") {
		for _, block := range doctest.Blocks(readFile(t, page)) {
			switch {
			case block.Link != "":
				files++
				if want := readFile(t, path.Join(path.Dir(page), block.Link)); block.Text != want {
					t.Errorf("%s: got the block\n%s\nwant the contents of %s:\n%s", page, block.Text, block.Link, want)
				}
			case slices.Contains([]string{"go", "python", "ts"}, block.Language):
				for excerpt := range strings.SplitSeq(block.Text, "\n\n") {
					if !strings.Contains(sources.String(), collapseSpace(excerpt)) {
						t.Errorf("%s: got code that is in no file of examples/tutorial:\n%s", page, excerpt)
					}
				}
			}
		}
	}
	if files == 0 {
		t.Error("got no file in the tutorials, want some")
	}
}

func collapseSpace(text string) string { return strings.Join(strings.Fields(text), " ") }
