package docs

import (
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
)

const designIndex = "docs/design/README.md"

// pageReference matches the path of a page from the repository's root, with an optional anchor.
var pageReference = regexp.MustCompile(`\bdocs/(?:concepts|design|development|how-to|reference|tutorial)/[\w/-]+\.md(?:#[\w-]+)?`)

// sourceSuffixes selects the files whose comments and messages may refer to a page.
var sourceSuffixes = []string{".go", ".py", ".ts", ".js", ".mjs", ".sh", ".mk", "Makefile", ".yaml", ".yml"}

func TestSources_ReferToExistingSections(t *testing.T) {
	anchors := map[string]map[string]bool{}
	for _, page := range findFiles(t, "docs", ".md") {
		anchors[page] = pageAnchors(readProse(t, page))
	}
	for _, file := range findFiles(t, ".", "") {
		if !slices.ContainsFunc(sourceSuffixes, func(suffix string) bool { return strings.HasSuffix(file, suffix) }) {
			continue
		}
		for _, reference := range pageReference.FindAllString(readFile(t, file), -1) {
			if err := checkLink("README.md", reference, anchors); err != nil {
				t.Errorf("%s: broken reference %s: %v", file, reference, err)
			}
		}
	}
}

func TestDesignIndex_ListsEveryPage(t *testing.T) {
	index := readFile(t, designIndex)
	for _, page := range glob(t, "docs/design/*.md") {
		if page != designIndex && !strings.Contains(index, "]("+path.Base(page)+")") {
			t.Errorf("%s: got no link to %s, want one", designIndex, page)
		}
	}
}
