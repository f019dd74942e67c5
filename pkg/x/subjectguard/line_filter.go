package subjectguard

import (
	"bytes"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// maxHeaderBlock exceeds the encoded size of any valid headers.
const maxHeaderBlock = 4 * protocol.MaxHeaderBytes

// lineFilter replaces the carriage returns within the MSG and HMSG lines that a NATS server sends
// with "?", which no name in the mesh may contain. It leaves payloads and valid headers unchanged.
//
// It also joins the lines of a header block beyond maxHeaderBlock. nats.go would decode 8 MB of short headers into a map
// of over 100 MB, before any receiver could refuse the message for their size.
type lineFilter struct {
	op      byte // first byte of the current line; 0 between lines
	size    int  // value of the current line's last field so far
	payload int  // remaining bytes of the current message, including its final CRLF
	header  int  // value of the field before the last one in an HMSG line, which is the size of the header block

	onInfo func(body []byte) // if set, receives the JSON body of each INFO line
	info   []byte            // the current INFO line so far
}

// apply filters the next part of the input in place and returns its new length.
func (f *lineFilter) apply(input []byte) int {
	n := len(input)
	for {
		skip := min(f.payload, len(input))
		if f.header > maxHeaderBlock && skip > 0 {
			f.joinHeaders(input[:skip])
		}
		f.payload, input = f.payload-skip, input[skip:]
		if len(input) == 0 {
			break
		}
		if f.op == 0 {
			f.op, f.header = input[0], 0
		}
		line, rest, complete := bytes.Cut(input, []byte{'\n'})
		if f.op == 'M' || f.op == 'H' {
			line, endsInReturn := bytes.CutSuffix(line, []byte{'\r'})
			f.scan(line)
			if complete {
				f.payload = f.size + len("\r\n")
			} else if endsInReturn {
				n-- // it may or may not end the line, and nats.go accepts a line without it
			}
		}
		f.collectInfo(line, complete)
		if complete {
			f.op = 0
		}
		input = rest
	}
	return n
}

// joinHeaders replaces the line feeds beyond maxHeaderBlock in the next part of a message, except those that end its
// header block.
func (f *lineFilter) joinHeaders(part []byte) {
	offset := f.size + len("\r\n") - f.payload
	for i := max(maxHeaderBlock-offset, 0); i < min(f.header-len("\r\n\r\n")-offset, len(part)); i++ {
		if part[i] == '\n' {
			part[i] = '?'
		}
	}
}

// collectInfo passes the current line to onInfo once it is complete, if it is an INFO line.
func (f *lineFilter) collectInfo(part []byte, complete bool) {
	if f.op != 'I' || f.onInfo == nil {
		return
	}
	if f.info = append(f.info, part...); complete {
		f.onInfo(bytes.TrimPrefix(f.info, []byte("INFO")))
		f.info = nil
	}
}

// scan replaces the carriage returns in part of a message's line, and updates f.size and f.header.
func (f *lineFilter) scan(part []byte) {
	if bytes.IndexByte(part, '\r') >= 0 {
		copy(part, bytes.ReplaceAll(part, []byte{'\r'}, []byte{'?'}))
	}
	if space := bytes.LastIndexByte(part, ' '); space >= 0 {
		if f.op == 'H' {
			f.header = continueField(f.size, part[:space])
		}
		f.size, part = 0, part[space+1:]
	}
	f.size = continueField(f.size, part)
}

// continueField returns the value of the last field of a line, given its value before part. It is meaningless for a
// field that is not a number.
func continueField(value int, part []byte) int {
	if space := bytes.LastIndexByte(part, ' '); space >= 0 {
		value, part = 0, part[space+1:]
	}
	for _, digit := range part {
		value = value*10 + int(digit-'0')
	}
	return value
}
