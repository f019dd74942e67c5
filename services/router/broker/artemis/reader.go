//go:build !no_artemis

package artemis

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"

	"github.com/go-stomp/stomp/v3/frame"
)

// reader is a lenient STOMP frame reader. The library's reader drops the connection on a malformed
// frame. Artemis lets other programs write messages with any header name, including empty and
// reserved ones, and would redeliver such a message on every new connection.
type reader struct {
	in      *bufio.Reader
	lines   []byte   // the current frame's command and header lines
	headers []string // names and values of the current frame
	// frameStarts holds the beginnings of the frames that the broker sends on this connection. They include a secret
	// that producers do not know.
	frameStarts []string
	// requestFrame makes the broker send a frame. It does not block.
	requestFrame func()
}

// newReader returns a reader for a connection whose subscription and receipt IDs begin with secret.
func newReader(in io.Reader, secret string, requestFrame func()) *reader {
	return &reader{
		in: bufio.NewReaderSize(in, 64<<10), requestFrame: requestFrame,
		frameStarts: []string{"MESSAGE\nsubscription:" + secret, "RECEIPT\nreceipt-id:" + secret},
	}
}

var errNoFrame = errors.New("the broker sent an invalid STOMP frame")

// Read returns the next frame, or nil for a heartbeat. Headers with an empty name are skipped.
func (r *reader) Read() (*frame.Frame, error) {
	r.lines = r.lines[:0]
	if isEmpty, err := r.appendLine(); err != nil || isEmpty {
		return nil, err
	}
	switch string(r.lines[:len(r.lines)-1]) {
	case frame.CONNECTED, frame.MESSAGE, frame.RECEIPT, frame.ERROR:
	default:
		return nil, errNoFrame
	}
	var err error
	for isEmpty := false; !isEmpty; {
		if isEmpty, err = r.appendLine(); err != nil {
			return nil, err
		}
	}
	command, lines, _ := strings.Cut(string(r.lines), "\n") // one allocation holds all names and values
	var length bodyLength
	r.headers = r.headers[:0]
	for line := range strings.Lines(lines) {
		name, value, found := strings.Cut(line[:len(line)-1], ":")
		if !found {
			return nil, errNoFrame
		}
		length.observe(name, value)
		if name != "" {
			r.headers = append(r.headers, unescape(name), unescape(value))
		}
	}
	f := &frame.Frame{Command: command, Header: frame.NewHeader(r.headers...)}
	f.Body, err = r.body(&length)
	return f, err
}

// appendLine reads a line. Unless the line is empty, it appends it to r.lines, ended by a single line feed.
func (r *reader) appendLine() (isEmpty bool, err error) {
	start := len(r.lines)
	for err = bufio.ErrBufferFull; errors.Is(err, bufio.ErrBufferFull); {
		var part []byte
		part, err = r.in.ReadSlice('\n')
		r.lines = append(r.lines, part...)
	}
	if err != nil {
		return false, err
	}
	line := bytes.TrimSuffix(r.lines[start:len(r.lines)-1], []byte("\r"))
	if r.lines = r.lines[:start+len(line)]; len(line) > 0 {
		r.lines = append(r.lines, '\n')
	}
	return len(line) == 0, nil
}

// endOfFrame is what Artemis writes after every body.
const endOfFrame = "\x00\n"

// body reads a frame's body and its terminating NUL.
func (r *reader) body(length *bodyLength) ([]byte, error) {
	n, err := length.parse()
	switch {
	case length.beforeID && err != nil:
		return nil, fmt.Errorf("%w: invalid content-length %q", errNoFrame, length.text)
	case length.beforeID:
		return r.readRest(nil, int(n))
	case length.last && err == nil && n > 0:
		return r.readTextOrEmpty(int(n))
	}
	body, err := r.in.ReadBytes(0)
	if err != nil {
		return nil, err
	}
	return body[:len(body)-1], nil
}

// readRest completes a body of n bytes that begins with start, and reads its terminating NUL.
func (r *reader) readRest(start []byte, n int) ([]byte, error) {
	if len(start) > n {
		return nil, errNoFrame
	}
	body := make([]byte, n+1)
	if _, err := io.ReadFull(r.in, body[copy(body, start):]); err != nil {
		return nil, err
	}
	if body[n] != 0 {
		return nil, errNoFrame
	}
	return body[:n:n], nil
}

// readTextOrEmpty reads the body of a frame whose last header is a content-length of n. That is the broker's header for a
// text of n bytes, or the producer's header on a message without a body. Both can continue with endOfFrame and further
// line feeds, but only the empty message is then followed by the start of a frame.
func (r *reader) readTextOrEmpty(n int) ([]byte, error) {
	isAmbiguous, err := r.continuesWith(endOfFrame)
	if err != nil || !isAmbiguous {
		return r.readRest(nil, n)
	}
	r.requestFrame() // heartbeats alone would never end the search
	start, err := r.in.ReadBytes(0)
	for isLineFeed := true; isLineFeed && err == nil; {
		if isLineFeed, err = r.continuesWith("\n"); isLineFeed {
			start = append(start, '\n')
			_, err = r.in.Discard(1)
		}
	}
	for i := 0; i < len(r.frameStarts) && err == nil; i++ {
		var isEmpty bool
		if isEmpty, err = r.continuesWith(r.frameStarts[i]); isEmpty {
			return nil, nil
		}
	}
	if err != nil {
		return nil, err
	}
	return r.readRest(start, n)
}

// continuesWith reports whether the unread input begins with text. It waits for no byte after the first mismatch.
func (r *reader) continuesWith(text string) (bool, error) {
	for i := range len(text) {
		if next, err := r.in.Peek(i + 1); err != nil || next[i] != text[i] {
			return false, err
		}
	}
	return true, nil
}

// bodyLength determines a frame's real content-length. The broker adds none to a message without a
// body, so a content-length header may be one that the message's producer set. The broker writes
// its own either before message-id or, for a text message, as the last header.
type bodyLength struct {
	text     string
	last     bool // content-length was the last header so far
	hasID    bool
	beforeID bool
}

func (l *bodyLength) observe(name, value string) {
	l.last = false
	switch name {
	case frame.MessageId:
		l.hasID = true
	case frame.ContentLength:
		l.last = true
		if !l.beforeID {
			l.text, l.beforeID = value, !l.hasID
		}
	}
}

// parse returns the value of the content-length header.
func (l *bodyLength) parse() (uint64, error) {
	if l.text == "" { // as in every receipt; a parse error would be allocated
		return 0, strconv.ErrSyntax
	}
	return strconv.ParseUint(l.text, 10, 31)
}

var escapes = strings.NewReplacer(`\r`, "\r", `\n`, "\n", `\c`, ":", `\\`, `\`)

func unescape(text string) string {
	if !strings.Contains(text, `\`) {
		return text
	}
	return escapes.Replace(text)
}
