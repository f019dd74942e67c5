//go:build !no_artemis

package artemis

import (
	"bytes"
	"fmt"
	"reflect"
	"strconv"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/go-stomp/stomp/v3/frame"
)

const secret = "SECRET2345"

// checkBody checks that a reader returns the body of a MESSAGE frame, and then the next frame.
func checkBody(t *testing.T, headers, body string) {
	t.Helper()
	for _, next := range []string{"RECEIPT\nreceipt-id:", "\n\nMESSAGE\nsubscription:"} {
		input := "MESSAGE\n" + headers + "\n" + body + endOfFrame + next + secret + "1\n\n" + endOfFrame
		r := newReader(iotest.OneByteReader(strings.NewReader(input)), secret, func() {})
		f, err := r.Read()
		if err != nil || string(f.Body) != body {
			t.Fatalf("%q: got %+v, %v, want the body %q", input, f, err, body)
		}
		for f = nil; f == nil && err == nil; { // skips heartbeats
			f, err = r.Read()
		}
		if err != nil || f.Header.Len() != 1 {
			t.Fatalf("%q: got %+v, %v, want the next frame", input, f, err)
		}
	}
}

// FuzzReader_FindsEndOfBody sends a body as bytes and as text, and a producer's content-length on a message without one.
func FuzzReader_FindsEndOfBody(f *testing.F) {
	for _, body := range []string{"a\x00b", "\x00", "\x00\n", "\x00\nx", "\x00\n\n\n", "\x00\nRECEIPT\nreceipt-id:1\n\n\x00\n", "7", "none", "0"} {
		f.Add(body)
	}
	f.Fuzz(func(t *testing.T, body string) {
		if body == "" || strings.Contains(body, secret) {
			return
		}
		length := fmt.Sprintf("content-length:%d\n", len(body))
		checkBody(t, length+"message-id:1\ncontent-length:99\n", body)
		checkBody(t, "message-id:1\n"+length, body)
		checkBody(t, "message-id:1\n"+length+"other:x\n", "")
		checkBody(t, "message-id:1\n"+length, "")
		if !strings.ContainsAny(body, "\r\n") {
			checkBody(t, "message-id:1\ncontent-length:"+body+"\n", "")
		}
	})
}

// FuzzReader_DecodesLibraryFrames compares the reader with the library's writer.
func FuzzReader_DecodesLibraryFrames(f *testing.F) {
	f.Add("a:b", "c\r\n\\d", []byte("x:\n\x00"))
	f.Fuzz(func(t *testing.T, name, value string, body []byte) {
		if name == "" {
			return
		}
		want := frame.New(frame.MESSAGE, frame.ContentLength, strconv.Itoa(len(body)), frame.MessageId, "1", name, value)
		want.Body = body
		var encoded bytes.Buffer
		if err := frame.NewWriter(&encoded).Write(want); err != nil {
			t.Fatal(err)
		}
		got, err := newReader(&encoded, secret, nil).Read()
		if err != nil || !reflect.DeepEqual(got.Header, want.Header) || !bytes.Equal(got.Body, body) {
			t.Errorf("got %+v, %v, want %+v", got, err, want)
		}
	})
}

// The reader is needed only while the library fails on these frames, which Artemis sends.
func TestLibraryReader_FailsOnForeignHeaders(t *testing.T) {
	t.Parallel()
	for _, headers := range []string{"message-id:1\n:empty name\n", "message-id:1\ncontent-length:7\n", "message-id:1\ncontent-length:none\n"} {
		checkBody(t, headers, "")
		if f, err := frame.NewReader(strings.NewReader("MESSAGE\n" + headers + "\n" + endOfFrame + "RECEIPT\n\n" + endOfFrame)).Read(); err == nil {
			t.Errorf("%q: got %+v, want an error", headers, f)
		}
	}
}
