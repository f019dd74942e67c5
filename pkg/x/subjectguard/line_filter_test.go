package subjectguard

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"
)

func TestLineFilter_ChangesOnlyMessageLines(t *testing.T) {
	const (
		greeting = "INFO {}\r\nPING\r\n"
		payload  = "MSG a\rb 1 0\r\n" // 13 bytes that resemble a line
		input    = greeting + "MSG a\r7 1 13\r\n" + payload + "\r\nPONG\r\nHMSG b 2 c\r\rd 0 13\r\n" + payload + "\r\nMSG e\r 3 0\r\n\r\n"
		want     = greeting + "MSG a?7 1 13\r\n" + payload + "\r\nPONG\r\nHMSG b 2 c??d 0 13\r\n" + payload + "\r\nMSG e? 3 0\r\n\r\n"
	)
	for size := 1; size <= len(input); size++ {
		var f lineFilter
		at := 0
		for part := range slices.Chunk([]byte(input), size) {
			got, wantPart := string(part[:f.apply(part)]), want[at:at+len(part)]
			at += len(part)
			if input[at-1] == '\r' && isInMessageLine(input, at-1) {
				wantPart = wantPart[:len(wantPart)-1]
			}
			if got != wantPart {
				t.Fatalf("reads of %d bytes, up to byte %d: got %q, want %q", size, at, got, wantPart)
			}
		}
	}
}

// isInMessageLine reports whether the byte at the index belongs to one of the test's message lines.
func isInMessageLine(input string, index int) bool {
	line := input[strings.LastIndexByte(input[:index], '\n')+1:]
	return strings.HasPrefix(line, "MSG a\r7") || strings.HasPrefix(line, "HMSG b") || strings.HasPrefix(line, "MSG e")
}

func TestLineFilter_JoinsOnlyOversizedHeaders(t *testing.T) {
	for _, lines := range []int{maxHeaderBlock/4 - 3, maxHeaderBlock} {
		headers := "NATS/1.0\r\n" + strings.Repeat("a:\r\n", lines) + "\r\n"
		input := fmt.Sprintf("INFO {}\r\nHMSG a 1 b %d %d\r\n%s\n\n\r\nMSG a 1 2\r\n\n\n\r\n", len(headers), len(headers)+2, headers)
		want := strings.Count(input, "\n") - max(0, lines-maxHeaderBlock/4+2)
		for _, size := range []int{1, 7, len(input)} {
			var f lineFilter
			var output []byte
			for part := range slices.Chunk([]byte(input), size) {
				output = append(output, part[:f.apply(part)]...)
			}
			if got := bytes.Count(output, []byte("\n")); got != want || !bytes.Contains(output, []byte("a:\r\n\r\n\n\n\r\nMSG")) {
				t.Errorf("%d headers in reads of %d bytes: got %d lines that end with %q, want %d and an intact end", lines, size, got, output[len(output)-30:], want)
			}
		}
	}
}
