package cli

import (
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"
)

// count is a number that prints with thousands separators, such as 1,234,567.
type count int64

func (n count) String() string {
	text := strconv.FormatInt(int64(n), 10)
	for i := len(text) - 3; i > 0 && text[i-1] != '-'; i -= 3 {
		text = text[:i] + "," + text[i:]
	}
	return text
}

// byteSize formats a size in binary units, such as 1.5 MiB.
func byteSize(bytes int64) string {
	const step = 1024
	if bytes < step {
		return plural(bytes, "byte", "bytes")
	}
	size, units := float64(bytes)/step, "KMGTPE"
	for math.Round(size*10) >= step*10 {
		size, units = size/step, units[1:]
	}
	return fmt.Sprintf("%.1f %ciB", size, units[0])
}

const day = 24 * time.Hour

// formatDuration formats d without rounding. A duration of a day or more starts with the days and
// omits trailing zero units, such as 2d or 68d8h16m.
func formatDuration(d time.Duration) string {
	if d < day {
		return d.String()
	}
	days, rest := fmt.Sprintf("%dd", int64(d/day)), d%day
	switch {
	case rest == 0:
		return days
	case rest%time.Hour == 0:
		return days + strings.TrimSuffix(rest.String(), "0m0s")
	case rest%time.Minute == 0:
		return days + strings.TrimSuffix(rest.String(), "0s")
	default:
		return days + rest.String()
	}
}

// approximateDuration formats d rounded to seconds, or to hours if d is a day or more.
func approximateDuration(d time.Duration) string {
	if d < day {
		return formatDuration(d.Round(time.Second))
	}
	return formatDuration(d.Round(time.Hour))
}

// metricCell returns the table cell for a counter or gauge. The suffix of its name gives the unit.
func metricCell[N uint64 | float64](name string, value N) any {
	switch {
	case strings.HasSuffix(name, "_bytes"):
		return byteSize(int64(value))
	case strings.HasSuffix(name, "_seconds"):
		return formatDuration(time.Duration(float64(value) * float64(time.Second)).Round(time.Millisecond))
	case strings.HasSuffix(name, "_ratio"):
		return fmt.Sprintf("%.1f%%", float64(value)*100)
	default:
		return count(value)
	}
}
