package filter

import (
	"strconv"
	"strings"
)

// maxPadding limits the zeros that canonicalNumber writes in place of an exponent.
const maxPadding = 64

// canonicalNumber returns one spelling for all JSON numbers with the same value: 100, 100.0 and 1e2 all
// become "100". It works on the digits, because float64 would merge identifiers above 2^53.
func canonicalNumber(literal string) string {
	if len(literal) <= maxPadding && literal != "-0" && !strings.ContainsAny(literal, ".eE") {
		return literal
	}
	mantissa, exponent := strings.TrimPrefix(literal, "-"), int64(0)
	sign := literal[:len(literal)-len(mantissa)]
	if i := strings.IndexAny(mantissa, "eE"); i >= 0 {
		var err error
		if exponent, err = strconv.ParseInt(mantissa[i+1:], 10, 32); err != nil {
			return literal // the exponent is out of range
		}
		mantissa = mantissa[:i]
	}
	whole, fraction, _ := strings.Cut(mantissa, ".")
	padded := strings.TrimLeft(whole+fraction, "0")
	digits := strings.TrimRight(padded, "0")
	exponent += int64(len(padded) - len(digits) - len(fraction))
	switch point := int64(len(digits)) + exponent; {
	case digits == "":
		return "0"
	case exponent > maxPadding || point < -maxPadding:
		return sign + digits + "e" + strconv.FormatInt(exponent, 10)
	case exponent >= 0:
		return sign + digits + strings.Repeat("0", int(exponent))
	case point > 0:
		return sign + digits[:point] + "." + digits[point:]
	default:
		return sign + "0." + strings.Repeat("0", int(-point)) + digits
	}
}
