package docs

import (
	"fmt"
	"io/fs"
	"net/url"
	"path"
	"regexp"
	"strings"
	"testing"
)

var (
	codeBlock   = regexp.MustCompile("(?ms)^[ \t]*```.*?\n[ \t]*```")
	codeSpan    = regexp.MustCompile("`[^`\n]*`")
	linkTarget  = regexp.MustCompile(`(?m)(?:\]\(|^\[[^\]^]+\]: +|\b(?:href|src)=")([^\s)"]+)`)
	inlineLink  = regexp.MustCompile(`\[([^\]]*)\]\([^)]*\)`)
	heading     = regexp.MustCompile(`(?m)^#{1,6} +(.+)$`)
	htmlAnchor  = regexp.MustCompile(`<a (?:id|name)="([^"]+)"`)
	punctuation = regexp.MustCompile(`[^\p{L}\p{N}_ -]`)
)

func TestLinks_Resolve(t *testing.T) {
	pages := findFiles(t, ".", ".md")
	anchors := map[string]map[string]bool{}
	for _, page := range pages {
		anchors[page] = pageAnchors(readProse(t, page))
	}
	for _, page := range pages {
		text := codeSpan.ReplaceAllString(readProse(t, page), "")
		for _, match := range linkTarget.FindAllStringSubmatch(text, -1) {
			if err := checkLink(page, match[1], anchors); err != nil {
				t.Errorf("%s: broken link %s: %v", page, match[1], err)
			}
		}
	}
}

// readProse returns a page without its fenced code blocks.
func readProse(t *testing.T, page string) string {
	t.Helper()
	return codeBlock.ReplaceAllString(readFile(t, page), "")
}

// pageAnchors returns a page's HTML anchors and the anchors that GitHub generates for its headings.
func pageAnchors(text string) map[string]bool {
	anchors := map[string]bool{}
	for _, match := range heading.FindAllStringSubmatch(text, -1) {
		title := strings.ToLower(strings.TrimSpace(inlineLink.ReplaceAllString(match[1], "$1")))
		slug := strings.ReplaceAll(punctuation.ReplaceAllString(title, ""), " ", "-")
		anchor := slug
		for n := 1; anchors[anchor]; n++ {
			anchor = fmt.Sprintf("%s-%d", slug, n)
		}
		anchors[anchor] = true
	}
	for _, match := range htmlAnchor.FindAllStringSubmatch(text, -1) {
		anchors[match[1]] = true
	}
	return anchors
}

// checkLink returns an error if a relative link on page has no target. It ignores absolute URLs.
func checkLink(page, link string, anchors map[string]map[string]bool) error {
	u, err := url.Parse(link)
	if err != nil {
		return err
	}
	if u.IsAbs() || u.Host != "" {
		return nil
	}
	target := page
	if u.Path != "" {
		target = path.Join(path.Dir(page), u.Path)
	}
	if _, err := fs.Stat(repo, target); err != nil {
		return err
	}
	if known, isPage := anchors[target]; isPage && u.Fragment != "" && !known[u.Fragment] {
		return fmt.Errorf("%s has no anchor %q", target, u.Fragment)
	}
	return nil
}
