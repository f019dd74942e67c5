// Package doctest reads the commands and files of a Markdown page, so that a test can follow the page.
package doctest

import (
	"regexp"
	"strings"
)

// MessageID matches a message id.
var MessageID = regexp.MustCompile(`[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}`)

var (
	// variableText matches output that differs between runs: ids, ports and durations.
	variableText = regexp.MustCompile(MessageID.String() + `|(127\.0\.0\.1|mq\.example\.com):\d+|\b[\d.m]+(µs|ms|s)\b`)
	fencedBlock  = regexp.MustCompile("(?ms)(?:\\[`([^`]+)`\\]\\(([^)]+)\\):\n\n)?^```(\\w*)\n(.*?)^```") //nolint:gocritic // with the flag m, ^ matches at each line
)

// Block is a fenced code block.
type Block struct {
	Language, Text string
	// File and Link are set if the block shows a file, which the preceding paragraph names at its end as [`File`](Link):
	File, Link string
}

// Blocks returns the fenced code blocks of a page in order.
func Blocks(page string) []Block {
	matches := fencedBlock.FindAllStringSubmatch(page, -1)
	blocks := make([]Block, len(matches))
	for i, match := range matches {
		blocks[i] = Block{File: match[1], Link: match[2], Language: match[3], Text: match[4]}
	}
	return blocks
}

// Step is a command and an excerpt of its output.
type Step struct{ Command, Output string }

// Steps returns the commands of a console block, which are its lines that start with "$ ". Other blocks have none.
func (b Block) Steps() []Step {
	if b.Language != "console" {
		return nil
	}
	texts := strings.Split("\n"+b.Text, "\n$ ")[1:]
	steps := make([]Step, len(texts))
	for i, text := range texts {
		steps[i].Command, steps[i].Output, _ = strings.Cut(text, "\n")
	}
	return steps
}

// Matches reports whether output contains the documented lines in order. In those lines, "…" matches any text.
func (s Step) Matches(output string) bool {
	var pattern strings.Builder
	for line := range strings.Lines(s.Output) {
		pattern.WriteString("^" + strings.ReplaceAll(regexp.QuoteMeta(normalize(line)), "…", ".*") + "$(?s:.*)")
	}
	var got strings.Builder
	for line := range strings.Lines(output) {
		got.WriteString(normalize(line) + "\n")
	}
	return regexp.MustCompile("(?m)" + pattern.String()).MatchString(got.String())
}

// normalize masks the variable parts of a line and collapses its white space.
func normalize(line string) string {
	return strings.Join(strings.Fields(variableText.ReplaceAllString(line, "_")), " ")
}
