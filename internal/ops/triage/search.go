package triage

import (
	"bytes"
	"encoding/json"
	"regexp"
	"strings"

	"github.com/waybill-mq/waybill/pkg/filter"
)

// indentation matches white space at which indented JSON can have a space or a line break.
var indentation = regexp.MustCompile(`([:,{\[])\s+|\s+([}\]])`)

// textSearch finds a text in payloads. The console and tools such as jq indent JSON, so a text that was copied from them
// has white space that the payload may lack.
type textSearch struct {
	text string
	// spaced is the text with one space for each indentation. It is empty if the text has none.
	spaced []byte
	word   []byte // the longest part of spaced that the payload must contain as it is
}

func newTextSearch(text string) textSearch {
	s := textSearch{text: text}
	if text = strings.TrimSpace(text); !indentation.MatchString(text) {
		return s
	}
	s.spaced = []byte(indentation.ReplaceAllString(text, "$1 $2"))
	for word := range bytes.FieldsFuncSeq(s.spaced, func(r rune) bool { return strings.ContainsRune(" :,{}[]", r) }) {
		if len(word) > len(s.word) {
			s.word = word
		}
	}
	return s
}

// isIn reports whether the text occurs in a payload, or in the indented form of a JSON payload.
func (s *textSearch) isIn(payload []byte) bool {
	if bytes.Contains(payload, []byte(s.text)) {
		return true
	}
	var indented bytes.Buffer
	if s.spaced == nil || !bytes.Contains(payload, s.word) || json.Indent(&indented, filter.TrimMark(payload), "", "") != nil {
		return false
	}
	return bytes.Contains(bytes.ReplaceAll(indented.Bytes(), []byte("\n"), []byte(" ")), s.spaced) // no JSON string has a line break
}
