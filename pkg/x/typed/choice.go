package typed

import (
	"errors"
	"strings"
)

// Word returns text in the form in which choices are compared and stored: in lower case and without surrounding space.
func Word(text string) string { return strings.ToLower(strings.TrimSpace(text)) }

// ParseChoice returns the choice that text names. The choices must be in lower case.
func ParseChoice(text string, choices ...string) (string, error) {
	word := Word(text)
	for _, choice := range choices {
		if word == choice {
			return choice, nil
		}
	}
	return "", errors.New("must be one of " + strings.Join(choices, ", "))
}

// ParseBool parses true, t, yes, on or 1, and false, f, no, off or 0.
func ParseBool(text string) (bool, error) {
	switch Word(text) {
	case "true", "t", "yes", "on", "1":
		return true, nil
	case "false", "f", "no", "off", "0":
		return false, nil
	default:
		return false, errors.New("must be true or false")
	}
}
