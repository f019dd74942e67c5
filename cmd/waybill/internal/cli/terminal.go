package cli

import (
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"os"
	"strings"
	"sync"
	"unicode"
	"unicode/utf8"

	"golang.org/x/term"
)

// isTerminal reports whether the stream s is a terminal.
func isTerminal(s any) bool {
	if _, isFiltered := s.(*terminalFilter); isFiltered {
		return true
	}
	f, ok := s.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}

// terminalFilter applies printable to all that a command writes to a terminal, because payloads, names and errors come
// from other users. It is safe for concurrent use.
type terminalFilter struct {
	tty io.Writer

	mu      sync.Mutex
	partial string // the incomplete character at the end of the last write
}

// filtered returns w, with a terminalFilter if it is a terminal. A file or pipe receives payloads unchanged.
func filtered(w io.Writer) io.Writer {
	if isTerminal(w) {
		return &terminalFilter{tty: w}
	}
	return w
}

// unfiltered undoes filtered, for the CLI's own escape sequences.
func unfiltered(w io.Writer) io.Writer {
	if f, isFiltered := w.(*terminalFilter); isFiltered {
		return f.tty
	}
	return w
}

func (f *terminalFilter) Write(p []byte) (int, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	text := f.partial + string(p)
	end := 0
	for end < len(text) && utf8.FullRuneInString(text[end:]) {
		_, size := utf8.DecodeRuneInString(text[end:])
		end += size
	}
	f.partial = strings.Clone(text[end:])
	if _, err := io.WriteString(f.tty, printable(text[:end])); err != nil {
		return 0, err
	}
	return len(p), nil
}

// isUnprintable reports whether r overrides the direction of text, or is a control character other than newline and tab.
func isUnprintable(r rune) bool {
	return unicode.IsControl(r) && r != '\n' && r != '\t' || unicode.Is(unicode.Bidi_Control, r)
}

// printable replaces invalid UTF-8 and the characters for which isUnprintable is true.
func printable(s string) string {
	return strings.Map(func(r rune) rune {
		if isUnprintable(r) {
			return '\uFFFD'
		}
		return r
	}, strings.ToValidUTF8(s, "\uFFFD"))
}

// printableAttr is the ReplaceAttr function of a log in color, which cannot pass through a terminalFilter.
func printableAttr(_ []string, a slog.Attr) slog.Attr {
	if text := a.Value.String(); printable(text) != text {
		a.Value = slog.StringValue(printable(text))
	}
	return a
}

// newJSONEncoder returns an encoder that also escapes the unprintable characters which JSON permits in strings.
func newJSONEncoder(w io.Writer) *json.Encoder {
	e := json.NewEncoder(jsonEscaper{w})
	e.SetEscapeHTML(false)
	return e
}

// jsonEscaper implements newJSONEncoder. Each write is a complete JSON value.
type jsonEscaper struct{ w io.Writer }

func (e jsonEscaper) Write(p []byte) (int, error) {
	escaped := make([]byte, 0, len(p))
	for _, r := range string(p) {
		if isUnprintable(r) {
			escaped = fmt.Appendf(escaped, `\u%04x`, r)
		} else {
			escaped = utf8.AppendRune(escaped, r)
		}
	}
	if _, err := e.w.Write(escaped); err != nil {
		return 0, err
	}
	return len(p), nil
}
