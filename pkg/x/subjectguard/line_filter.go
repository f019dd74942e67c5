package subjectguard

import "bytes"

// lineFilter replaces the carriage returns within the MSG and HMSG lines that a NATS server sends
// with "?", which no name in the mesh may contain. It leaves headers and payloads unchanged.
type lineFilter struct {
	protocol byte // first byte of the input: 'I' for the INFO greeting, or 'H' for WebSocket's HTTP
	op       byte // first byte of the current line; 0 between lines
	size     int  // value of the current line's last field so far
	payload  int  // remaining bytes of the current message, including its final CRLF

	onInfo func(body []byte) // if set, receives the JSON body of each INFO line
	info   []byte            // the current INFO line so far
}

// apply filters the next part of the input in place and returns its new length.
func (f *lineFilter) apply(input []byte) int {
	n := len(input)
	if f.protocol == 0 && n > 0 {
		f.protocol = input[0]
	}
	for f.protocol != 'H' {
		skip := min(f.payload, len(input))
		f.payload, input = f.payload-skip, input[skip:]
		if len(input) == 0 {
			break
		}
		if f.op == 0 {
			f.op = input[0]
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

// scan replaces the carriage returns in part of a message's line, and updates f.size.
func (f *lineFilter) scan(part []byte) {
	if bytes.IndexByte(part, '\r') >= 0 {
		copy(part, bytes.ReplaceAll(part, []byte{'\r'}, []byte{'?'}))
	}
	if space := bytes.LastIndexByte(part, ' '); space >= 0 {
		f.size, part = 0, part[space+1:]
	}
	for _, digit := range part {
		f.size = f.size*10 + int(digit-'0') // meaningless for other fields than the last, which is the size
	}
}
