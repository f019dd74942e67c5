//go:build !no_artemis

package artemis

import (
	"bufio"
	"strings"

	"github.com/go-stomp/stomp/v3/frame"
)

// headerEscaper applies the escapes of STOMP 1.1. The library's writer also escapes a carriage return, which
// exists only in STOMP 1.2 and would make the broker close the connection.
var headerEscaper = strings.NewReplacer(`\`, `\\`, "\n", `\n`, ":", `\c`)

// connectEscaper applies to CONNECT, whose headers the broker does not unescape. A login with a line feed
// therefore fails instead of adding a header.
var connectEscaper = strings.NewReplacer("\n", `\n`)

// writeFrame writes f to w without flushing. It returns the first error of w.
//
//nolint:errcheck // a bufio.Writer keeps its first error, which the last call returns
func writeFrame(w *bufio.Writer, f *frame.Frame) error {
	escaper := headerEscaper
	if f.Command == frame.CONNECT {
		escaper = connectEscaper
	}
	w.WriteString(f.Command)
	w.WriteByte('\n')
	for i := range f.Header.Len() {
		name, value := f.Header.GetAt(i)
		escaper.WriteString(w, name)
		w.WriteByte(':')
		escaper.WriteString(w, value)
		w.WriteByte('\n')
	}
	w.WriteByte('\n')
	w.Write(f.Body)
	return w.WriteByte(0)
}
