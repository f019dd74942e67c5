package cli

import (
	"fmt"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/pkg/x/typed"
)

// count is a number that prints with thousands separators, such as 1,234,567.
type count int64

func (n count) String() string { return typed.FormatInt(int64(n)) }

// byteSize formats a size in binary units, such as 1.5 MiB.
func byteSize(bytes int64) string { return typed.FormatSize(bytes) }

const day = 24 * time.Hour

// formatDuration formats d without rounding, such as 1m30s or 68d8h16m.
func formatDuration(d time.Duration) string { return typed.FormatDuration(d) }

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
