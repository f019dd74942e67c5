package cli

import (
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/jedib0t/go-pretty/v6/text"
)

// grid is a text table without borders, so that its output works with cut and grep.
type grid struct{ t table.Writer }

func newGrid(columns ...any) *grid {
	t := table.NewWriter()
	style := table.StyleDefault
	style.Options = table.OptionsNoBordersAndSeparators
	style.Format.Header = text.FormatDefault
	style.Box.PaddingLeft, style.Box.PaddingRight = "", "  "
	t.SetStyle(style)
	t.AppendHeader(columns)
	return &grid{t}
}

// row adds a row. Integers are printed as counts, so pass an identifier as a string.
func (g *grid) row(cells ...any) {
	for i, cell := range cells {
		switch n := cell.(type) {
		case string:
			cells[i] = strings.ReplaceAll(printable(n), "\n", " ") // a line break could pose as another row
		case int:
			cells[i] = count(n)
		case int64:
			cells[i] = count(n)
		case uint64:
			cells[i] = count(n)
		}
	}
	g.t.AppendRow(cells)
}

func (g *grid) write(w io.Writer) {
	for line := range strings.Lines(g.t.Render()) {
		_, _ = fmt.Fprintln(w, printable(strings.TrimRight(line, " \n")))
	}
}

// printGrid prints g, or the text empty if g has no rows.
func (a *app) printGrid(g *grid, empty string) {
	if g.t.Length() == 0 {
		a.printf("%s", empty)
		return
	}
	g.write(a.stdout)
}

// showGrid prints value as JSON if --json is set, and calls printGrid otherwise.
func (a *app) showGrid(value any, g *grid, empty string) error {
	return a.show(value, func() { a.printGrid(g, empty) })
}

// abbreviate returns the first line of s, with control characters replaced and at most limit runes.
func abbreviate(s string, limit int) string {
	if i := strings.IndexAny(s, "\r\n"); i >= 0 {
		s = s[:i] + " …"
	}
	s = printable(s)
	if r := []rune(s); len(r) > limit {
		return string(r[:limit-1]) + "…"
	}
	return s
}

func ago(t time.Time) string {
	if t.IsZero() {
		return "-"
	}
	return approximateDuration(time.Since(t)) + " ago"
}

func milliseconds(ms int64) string { return formatDuration(time.Duration(ms) * time.Millisecond) }

// plural formats n with the singular or plural noun.
func plural(n int64, one, many string) string {
	if n == 1 {
		return "1 " + one
	}
	return count(n).String() + " " + many
}

// abbreviateList joins words for a table cell. A long list is reduced to its first three words and
// the number omitted.
func abbreviateList(words []string) string { return joinAbbreviated(words, " ") }

// joinAbbreviated is like abbreviateList, but separates the words with sep.
func joinAbbreviated(words []string, sep string) string {
	const first = 3
	if len(words) <= first+1 {
		return strings.Join(words, sep)
	}
	return fmt.Sprintf("%s and %d more", strings.Join(words[:first], sep), len(words)-first)
}
