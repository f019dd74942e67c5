//go:build !no_artemis

package artemis

import (
	"bufio"
	"cmp"
	"strings"
	"testing"

	"github.com/go-stomp/stomp/v3/frame"
)

func TestWriteFrame_UsesEscapesOfSTOMP11(t *testing.T) {
	t.Parallel()
	f := frame.New(frame.SEND, "a:b", "c\r\n\\d")
	f.Body = []byte("x:\n")
	var got strings.Builder
	w := bufio.NewWriter(&got)
	if err := cmp.Or(writeFrame(w, f), w.Flush()); err != nil {
		t.Fatal(err)
	}
	if want := "SEND\na\\cb:c\r\\n\\\\d\n\nx:\n\x00"; got.String() != want {
		t.Errorf("got %q, want %q", got.String(), want)
	}
}
