package protocol

import (
	"net/url"
	"regexp"
	"strings"
	"unicode"
	"unicode/utf8"
)

// HeaderLabels holds the Labels of a message in the form of a URL query, such as "tenant=acme&ticket=4711". A delivery has
// them in the form of Labels.String.
const HeaderLabels = "Waybill-Labels"

// The limits of Labels. MaxLabelBytes covers all names and values together.
const (
	MaxLabels     = 8
	MaxLabelBytes = 256
)

// Labels are names and values by which runs and dead letters can be found. A name has 1 to 63 letters, digits, "_", "-"
// or ".". A value is any text without control characters, and is not empty.
type Labels map[string]string

var labelName = regexp.MustCompile(`^[A-Za-z0-9_.-]{1,63}$`)

// Check returns INVALID_ARGS for an invalid name or value, and LIMIT_EXCEEDED if l is too large.
func (l Labels) Check() error {
	size := 0
	for name, value := range l {
		size += len(name) + len(value)
	}
	if len(l) > MaxLabels || size > MaxLabelBytes {
		return Errorf(CodeLimitExceeded, "%d labels of %d bytes exceed the limit of %d labels and %d bytes in the header %s: keep other data in the payload",
			len(l), size, MaxLabels, MaxLabelBytes, HeaderLabels)
	}
	for name, value := range l {
		if !labelName.MatchString(name) {
			return Errorf(CodeInvalidArgs, "invalid label name %q: use 1 to 63 letters, digits, _, - or .", name)
		}
		if value == "" || !utf8.ValidString(value) || strings.ContainsFunc(value, unicode.IsControl) {
			return Errorf(CodeInvalidArgs, "invalid value %q of the label %s: use text that is not empty and has no control characters", value, name)
		}
	}
	return nil
}

// String returns the canonical form of l, which is a URL query whose names are sorted.
func (l Labels) String() string {
	query := make(url.Values, len(l))
	for name, value := range l {
		query.Set(name, value)
	}
	return query.Encode()
}

// ParseLabels parses a value of HeaderLabels. It returns nil for "", and the errors of Labels.Check.
func ParseLabels(text string) (l Labels, _ error) {
	const maxEncoded = 3*MaxLabelBytes + 2*MaxLabels
	if text == "" {
		return l, nil
	}
	if len(text) > maxEncoded {
		return nil, Errorf(CodeLimitExceeded, "the header %s has %d bytes, but labels are limited to %d: keep other data in the payload", HeaderLabels, len(text), MaxLabelBytes)
	}
	query, err := url.ParseQuery(text)
	if err != nil {
		return nil, Errorf(CodeInvalidArgs, "invalid %s %.64q: encode the labels as a URL query, such as tenant=acme&ticket=4711", HeaderLabels, text)
	}
	l = make(Labels, len(query))
	for name, values := range query {
		if l[name] = values[0]; len(values) > 1 {
			return nil, Errorf(CodeInvalidArgs, "the label %.64q has %d values: set it once", name, len(values))
		}
	}
	return l, l.Check()
}

// IncludesLabels reports whether all has each label of wanted. Both are in the form of Labels.String.
func IncludesLabels(all, wanted string) bool {
	for label := range strings.SplitSeq(wanted, "&") {
		isFound := label == ""
		for other := range strings.SplitSeq(all, "&") {
			isFound = isFound || other == label
		}
		if !isFound {
			return false
		}
	}
	return true
}

// LabelsOf parses pairs of the form NAME=VALUE, as the CLI's flags and the query parameters of the HTTP API have them. It
// returns nil for none, and the errors of Labels.Check.
func LabelsOf(pairs []string) (l Labels, _ error) {
	for _, pair := range pairs {
		name, value, ok := strings.Cut(pair, "=")
		if _, isRepeated := l[name]; !ok || isRepeated {
			return nil, Errorf(CodeInvalidArgs, "invalid label %.300q: must be NAME=VALUE, with each name once", pair)
		}
		if l == nil {
			l = Labels{}
		}
		l[name] = value
	}
	return l, l.Check()
}
