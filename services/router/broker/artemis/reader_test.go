//go:build !no_artemis

package artemis

import (
	"strings"
	"testing"

	"github.com/go-stomp/stomp/v3/frame"
)

func TestReader_FindsEndOfBody(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ headers, body string }{
		"bytes":                         {"content-length:3\nmessage-id:1\n", "\x00\nx"},
		"text":                          {"message-id:1\ncontent-length:3\n", "a\x00b"},
		"text that starts with NUL":     {"message-id:1\ncontent-length:1\n", "\x00"},
		"producer's length":             {"message-id:1\ncontent-length:7\nother:x\n", ""},
		"producer's length comes last":  {"message-id:1\ncontent-length:7\n", ""},
		"producer's length is a string": {"message-id:1\ncontent-length:none\n", ""},
	} {
		r := newReader(strings.NewReader("MESSAGE\n" + c.headers + "\n" + c.body + endOfFrame + "RECEIPT\n\n" + endOfFrame))
		if f, err := r.Read(); err != nil || string(f.Body) != c.body {
			t.Errorf("%s: got %+v, %v, want the body %q", name, f, err, c.body)
		}
		if f, err := r.Read(); f != nil || err != nil {
			t.Errorf("%s: got %+v, %v, want a heartbeat", name, f, err)
		}
		if f, err := r.Read(); f == nil || f.Command != frame.RECEIPT {
			t.Errorf("%s: got %+v, %v, want the next frame", name, f, err)
		}
	}
}
