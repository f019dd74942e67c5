// Package triage groups dead letters by cause, matches them against a selector, and merges the
// results of the shards and brokers that store them.
package triage

import (
	"net/http"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

const (
	// Placeholder stands for a variable part of an error. There is only one placeholder, because the
	// kinds of values overlap: some hexadecimal ids consist of digits alone.
	Placeholder = "<*>"
	// MaxPattern is the maximum length of a pattern in bytes.
	MaxPattern = 320

	ellipsis = " … "
)

// Normalize returns the pattern of an error: the text with a Placeholder for each id, timestamp,
// address, duration and number. Status and error codes stay. The pattern is one line of valid UTF-8
// without control characters. A long pattern keeps its start and its end, where wrapped errors and
// tracebacks name the root cause.
//
// Cause ids are derived from patterns, and tasks store cause ids. A change to the rules therefore
// needs a format level.
func Normalize(text string) string {
	// The end of a truncated error is omitted, because it depends on the lengths of its variable parts.
	truncated := len(text) > protocol.MaxErrorText-utf8.UTFMax
	n := normalizer{out: make([]byte, 0, min(len(text)+len(Placeholder), MaxPattern))}
	for rest := text[:min(len(text), protocol.MaxErrorText)]; rest != ""; {
		var gap, word string
		gap, word, rest = nextWord(rest)
		n.add(gap, word, rest)
	}
	pattern := strings.TrimSpace(string(n.out))
	const half = (MaxPattern - len(ellipsis)) / 2
	switch {
	case len(pattern) <= MaxPattern:
		return pattern
	case truncated:
		return strings.ToValidUTF8(pattern[:2*half], "") + strings.TrimRight(ellipsis, " ")
	default:
		return strings.ToValidUTF8(pattern[:half]+ellipsis+pattern[len(pattern)-half:], "")
	}
}

// normalizer builds a pattern word by word. It does not use regular expressions, because a shard
// normalizes the error of every dead letter during a failover.
type normalizer struct {
	out      []byte
	label    string // the last word that was kept, which may introduce a code
	variable bool   // out ends with a Placeholder
}

// add appends a word and the gap before it. rest is the text after the word.
func (n *normalizer) add(gap, word, rest string) {
	switch {
	case word == "":
		n.addGap(gap)
	case !n.isVariable(gap, word, rest):
		n.addGap(gap)
		if word != "with" { // as in "failed with 503"
			n.label = word
		}
		n.out, n.variable = append(n.out, word...), false
	case n.variable && len(gap) <= 2 && strings.Trim(gap, "-+:.,/ ") == "":
		// The word continues a timestamp, address, UUID or list.
	default:
		n.addGap(gap)
		n.out, n.variable = append(n.out, Placeholder...), true
	}
}

// addGap appends the text between two words, with one space for each run of white space and
// control characters.
func (n *normalizer) addGap(gap string) {
	for _, r := range gap {
		if r != ' ' && unicode.IsPrint(r) {
			n.out = utf8.AppendRune(n.out, r)
		} else if len(n.out) > 0 && n.out[len(n.out)-1] != ' ' {
			n.out = append(n.out, ' ')
		}
	}
}

func (n *normalizer) isVariable(gap, word, rest string) bool {
	s := shapeOf(word)
	switch {
	case s.email:
		return true
	case s.digits > 0:
		return !n.isCode(gap, word, rest) && (s.digitRuns > 1 || s.digits > 3 || !hasTechnicalStem(word))
	case s.hex && len(word) >= 8:
		return true
	case s.hex && len(word) == 4 && n.variable && (gap == "-" || gap == ":" || gap == "::"):
		return true // a group of a UUID or an IPv6 address
	case len(word) >= 12 && s.caseChanges >= 3 && 3*s.upper >= len(word):
		return true // too many capitals for a name in camel case
	default:
		return len(word) == 3 && s.upper == 1 && calendarNames[word]
	}
}

// isCode reports whether a word with digits is a status or error code. Only the surrounding words
// distinguish "status 503" from "order 503".
func (n *normalizer) isCode(gap, word, rest string) bool {
	continues := len(rest) > 1 && strings.IndexByte("-:.,/", rest[0]) >= 0 && isDigit(rest[1])
	if len(word) > 5 || continues || strings.Trim(gap, " :=([\"'-#") != "" || n.variable && !strings.Contains(gap, " ") {
		return false
	}
	label := strings.ToLower(n.label)
	if n.variable && label != "http" { // as in "HTTP/1.1 503"
		label = ""
	}
	if label == "sqlstate" || label == "ora" {
		return true
	}
	code, err := strconv.Atoi(word)
	if err != nil {
		return false
	}
	if codeLabels[label] || label == "error" && gap == " " {
		return true
	}
	if code < http.StatusBadRequest || http.StatusText(code) == "" || strings.HasSuffix(label, "id") && label != "said" {
		return false
	}
	_, next, _ := nextWord(rest)
	standsAlone := len(n.out) == 0 || strings.ContainsAny(gap, ":([") || strings.HasSuffix(gap, "- ")
	return standsAlone || statusPrefixes[label] || rest != "" && rest[0] == ' ' && statusSuffixes[strings.ToLower(next)] ||
		strings.HasPrefix(strings.TrimLeft(rest, " :("), http.StatusText(code))
}

// hasTechnicalStem reports whether word is a name such as utf8 or sha256.
func hasTechnicalStem(word string) bool {
	return technicalStems[strings.ToLower(word[:strings.IndexAny(word, "0123456789")])]
}

var (
	// codeLabels are the words that introduce a code of any kind.
	codeLabels = setOf("http status code statuscode errorcode exitcode errcode errno signal exit")
	// A number such as 503 is an HTTP status after one of statusPrefixes or before one of statusSuffixes.
	statusSuffixes = setOf("error response status")
	statusPrefixes = setOf("answered api error failed gateway got received replied responded response returned returns said server service unexpected upstream")
	technicalStems = setOf("base float http int ipv md oauth s sha tls uint utf v x")
	calendarNames  = setOf("Jan Feb Mar Apr May Jun Jul Aug Sep Oct Nov Dec Mon Tue Wed Thu Fri Sat Sun")
)

func setOf(words string) map[string]bool {
	set := map[string]bool{}
	for word := range strings.FieldsSeq(words) {
		set[word] = true
	}
	return set
}

// nextWord splits text around its first word. A word is an email address or a run of ASCII letters
// and digits, which includes the unit of a duration in microseconds.
func nextWord(text string) (gap, word, rest string) {
	start := 0
	for start < len(text) && !isAlphanumeric(text[start]) {
		start++
	}
	end := start + emailLength(text[start:])
	for end < len(text) && isAlphanumeric(text[end]) {
		end++
	}
	if end > start && isDigit(text[end-1]) && strings.HasPrefix(text[end:], "µs") {
		end += len("µs")
	}
	return text[:start], text[start:end], text[end:]
}

// emailLength returns the length of the email address at the start of text, or 0.
func emailLength(text string) int {
	const maxLocalPart = 64
	at := 0
	for at < min(len(text), maxLocalPart) && (isAlphanumeric(text[at]) || text[at] == '.' || text[at] == '_' || text[at] == '+' || text[at] == '-') {
		at++
	}
	if at == len(text) || text[at] != '@' {
		return 0
	}
	end := at + 1
	for end < len(text) && (isAlphanumeric(text[end]) || text[end] == '.' || text[end] == '-') {
		end++
	}
	if domain := strings.TrimRight(text[at+1:end], ".-"); strings.Contains(domain, ".") {
		return at + 1 + len(domain)
	}
	return 0
}

// shape summarizes the characters of a word.
type shape struct {
	digits, digitRuns  int
	upper, caseChanges int // caseChanges counts capitals that follow a lowercase letter
	hex, email         bool
}

func shapeOf(word string) shape {
	s := shape{hex: true}
	var previous byte
	for i := range len(word) {
		c := word[i]
		switch {
		case isDigit(c):
			s.digits++
			if !isDigit(previous) {
				s.digitRuns++
			}
		case c == '@':
			s.email = true
		case 'A' <= c && c <= 'Z':
			s.upper++
			if previous >= 'a' {
				s.caseChanges++
			}
		}
		s.hex, previous = s.hex && c|0x20 <= 'f', c
	}
	return s
}

func isDigit(c byte) bool { return '0' <= c && c <= '9' }

func isAlphanumeric(c byte) bool { return isDigit(c) || 'a' <= c|0x20 && c|0x20 <= 'z' }
