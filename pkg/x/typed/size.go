package typed

import (
	"errors"
	"fmt"
	"math"
	"regexp"
	"strconv"
	"strings"
)

// sizePrefixes holds the first letters of the binary units, in ascending order.
const sizePrefixes = "KMGTPE"

// sizeForm matches a size in upper case. Its groups are the whole part, the fraction, the prefix and the I of a binary unit.
var sizeForm = regexp.MustCompile(`^\+?(\d[\d,_]*)(\.\d+)?[ \x{a0}]*(?:BYTES?|(?:([` + sizePrefixes + `])(I?))?B?)$`)

// ParseSize parses a number of bytes, with or without a binary unit, such as "1048576" or "1.5 MiB". It rounds down to
// whole bytes. It refuses units such as MB and M, which mean powers of 1000 in some programs and of 1024 in others.
func ParseSize(text string) (int64, error) {
	text = strings.ToUpper(strings.TrimSpace(text))
	if strings.HasPrefix(text, "-") {
		return 0, errNegative
	}
	parts := sizeForm.FindStringSubmatch(text)
	if parts == nil {
		return 0, errors.New("must be a number of bytes, or a size with a binary unit, such as 512KiB, 256MiB or 2GiB")
	}
	fraction, prefix, isBinary := parts[2], parts[3], parts[4] != ""
	whole, err := ParseInt(parts[1])
	switch {
	case err != nil:
		return 0, err
	case prefix == "" && fraction != "":
		return 0, errors.New("must be a whole number of bytes")
	case prefix == "":
		return whole, nil
	case !isBinary:
		return 0, fmt.Errorf("the unit is ambiguous, because it can mean a power of 1000 or of 1024: use %siB, or a number of bytes", prefix)
	}
	unit := int64(1) << (10 * (strings.Index(sizePrefixes, prefix) + 1))
	if whole > math.MaxInt64/unit {
		return 0, errTooLarge
	}
	share, _ := strconv.ParseFloat("0"+fraction, 64) // sizeForm has matched the digits
	return whole*unit + min(int64(share*float64(unit)), unit-1), nil
}

// FormatSize formats a size in binary units with one decimal, such as 1.5 MiB.
func FormatSize(bytes int64) string {
	const step = 1024
	if bytes == 1 {
		return "1 byte"
	}
	if bytes < step {
		return FormatInt(bytes) + " bytes"
	}
	size, prefixes := float64(bytes)/step, sizePrefixes
	for math.Round(size*10) >= step*10 {
		size, prefixes = size/step, prefixes[1:]
	}
	return fmt.Sprintf("%.1f %ciB", size, prefixes[0])
}
