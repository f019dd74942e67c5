package typed

import (
	"errors"
	"regexp"
	"strconv"
	"strings"
)

// groupedDigits matches a whole number with thousands separators, such as 1,000 or 1_000.
var groupedDigits = regexp.MustCompile(`^[+-]?(?:[1-9]\d{0,2}(?:,\d{3})+|\d+(?:_\d+)+)$`)

var (
	withoutSeparators = strings.NewReplacer(",", "", "_", "")
	otherBase         = regexp.MustCompile(`^(?i)[+-]?0[xob]`)
)

var (
	errComma    = errors.New("a comma may only separate thousands, as in 1,000: use a point for decimals")
	errNotWhole = errors.New("must be a whole number, such as 1000 or 1,000")
	errTooLarge = errors.New("the number is too large")
)

// ParseInt parses a whole decimal number, such as "10", "010" or "1,000".
func ParseInt(text string) (int64, error) {
	text = strings.TrimSpace(text)
	if strings.ContainsAny(text, ",_") && groupedDigits.MatchString(text) {
		text = withoutSeparators.Replace(text)
	}
	switch n, err := strconv.ParseInt(text, 10, 64); {
	case err == nil:
		return n, nil
	case errors.Is(err, strconv.ErrRange):
		return 0, errTooLarge
	case strings.Contains(text, ","):
		return 0, errComma
	case otherBase.MatchString(text):
		return 0, errors.New("must be a whole number in decimal digits")
	default:
		return 0, errNotWhole
	}
}

// ParseNamedInt parses the value of a numeric field, key or header. The end of its name selects the parser:
// ParseMilliseconds for "ms", ParseSize for "bytes", and otherwise ParseInt.
func ParseNamedInt(name, text string) (int64, error) {
	switch strings.ToLower(name[strings.LastIndexAny(name, "_-")+1:]) {
	case "ms":
		return ParseMilliseconds(text)
	case "bytes":
		return ParseSize(text)
	default:
		return ParseInt(text)
	}
}

// FormatInt formats n with thousands separators, such as 1,234,567.
func FormatInt(n int64) string {
	text := strconv.FormatInt(n, 10)
	for i := len(text) - 3; i > 0 && text[i-1] != '-'; i -= 3 {
		text = text[:i] + "," + text[i:]
	}
	return text
}
