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

// reader reads the broker's frames. The library's gives up the connection for a
// frame that it does not like. The broker, though, lets a stranger's message have
// headers of any name, the empty one and those of the frame itself among them, and
// would deliver it again on the next connection, for ever.
type reader struct {
	in      *bufio.Reader
	headers []string // names and values of the frame that is being read
}

func newReader(in io.Reader) *reader { return &reader{in: bufio.NewReaderSize(in, 64<<10)} }

var errNoFrame = errors.New("what the broker says is not STOMP")

// Read is the next frame, nil for a heart-beat. A header without a name is left out.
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
		length.see(name, value)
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

// body reads what follows the headers, and the NUL after it.
func (r *reader) body(length *bodyLength) ([]byte, error) {
	if !length.isKnown() {
		body, err := r.in.ReadBytes(0)
		if err != nil {
			return nil, err
		}
		return body[:len(body)-1], nil
	}
	n, err := strconv.Atoi(length.text)
	if err != nil || n < 0 {
		return nil, fmt.Errorf("%w: a body of %q bytes", errNoFrame, length.text)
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

// bodyLength is what a frame says of its body. A header of that name may be a
// stranger's, of a message without a body, for which the broker adds none. Its own
// it writes before the message's id, or behind all others.
type bodyLength struct {
	text     string
	last     bool // it was the last header so far
	hasID    bool
	beforeID bool
}

func (l *bodyLength) see(name, value string) {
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

func (l *bodyLength) isKnown() bool { return l.beforeID || l.last }

var escapes = strings.NewReplacer(`\r`, "\r", `\n`, "\n", `\c`, ":", `\\`, `\`)

func unescape(text string) string {
	if !strings.Contains(text, `\`) {
		return text
	}
	return escapes.Replace(text)
}
