//go:build !no_artemis

package artemis

import (
	"bufio"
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
	headers []string // names and values of the current frame
}

func newReader(in io.Reader) *reader { return &reader{in: bufio.NewReaderSize(in, 64<<10)} }

var errNoFrame = errors.New("the broker sent an invalid STOMP frame")

// Read returns the next frame, or nil for a heartbeat. Headers with an empty name are skipped.
func (r *reader) Read() (*frame.Frame, error) {
	command, err := r.line()
	if err != nil || command == "" {
		return nil, err
	}
	switch command {
	case frame.CONNECTED, frame.MESSAGE, frame.RECEIPT, frame.ERROR:
	default:
		return nil, errNoFrame
	}
	var length bodyLength
	r.headers = r.headers[:0]
	for {
		line, err := r.line()
		if err != nil {
			return nil, err
		}
		if line == "" {
			break
		}
		name, value, found := strings.Cut(line, ":")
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

func (r *reader) line() (string, error) {
	line, err := r.in.ReadString('\n')
	if err != nil {
		return "", err
	}
	return strings.TrimSuffix(line[:len(line)-1], "\r"), nil
}

// endOfFrame is what Artemis writes after every body.
const endOfFrame = "\x00\n"

// body reads a frame's body and its terminating NUL.
func (r *reader) body(length *bodyLength) ([]byte, error) {
	known := length.beforeID
	if !known && length.last {
		next, err := r.in.Peek(len(endOfFrame))
		if err != nil {
			return nil, err
		}
		known = string(next) != endOfFrame
	}
	if !known {
		body, err := r.in.ReadBytes(0)
		if err != nil {
			return nil, err
		}
		return body[:len(body)-1], nil
	}
	n, err := strconv.Atoi(length.text)
	if err != nil || n < 0 {
		return nil, fmt.Errorf("%w: invalid content-length %q", errNoFrame, length.text)
	}
	body := make([]byte, n+1)
	if _, err := io.ReadFull(r.in, body); err != nil {
		return nil, err
	}
	if body[n] != 0 {
		return nil, errNoFrame
	}
	return body[:n:n], nil
}

// bodyLength determines a frame's real content-length. The broker adds none to a message without a
// body, so a content-length header may be one that the message's producer set. The broker writes
// its own either before message-id or, for a text message, as the last header. A last header is
// taken to be the producer's if the frame appears to end right after it. That misreads only a text
// message that starts with endOfFrame.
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

var escapes = strings.NewReplacer(`\r`, "\r", `\n`, "\n", `\c`, ":", `\\`, `\`)

func unescape(text string) string {
	if !strings.Contains(text, `\`) {
		return text
	}
	return escapes.Replace(text)
}
