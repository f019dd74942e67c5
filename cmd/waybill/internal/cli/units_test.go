package cli

import (
	"fmt"
	"math"
	"strings"
	"testing"
	"time"
)

func TestUnits_FormatByMetricName(t *testing.T) {
	for _, c := range []struct {
		name  string
		value float64
		want  string
	}{
		{"published", 0, "0"}, {"published", 999, "999"}, {"published", 1000, "1,000"}, {"published", 123456789, "123,456,789"},
		{"difference", -123, "-123"}, {"difference", -1234, "-1,234"},
		{"stored_bytes", 1, "1 byte"}, {"stored_bytes", 1023, "1,023 bytes"}, {"stored_bytes", 1024, "1.0 KiB"},
		{"stored_bytes", 1<<20 - 1, "1.0 MiB"}, {"stored_bytes", 3 << 29, "1.5 GiB"}, {"stored_bytes", math.MaxInt64 / 2, "4.0 EiB"},
		{"stalled_seconds", 90.25, "1m30.25s"}, {"queue_bytes_ratio", 0.125, "12.5%"},
	} {
		if got := fmt.Sprint(metricCell(c.name, c.value)); got != c.want {
			t.Errorf("%s %v: got %q, want %q", c.name, c.value, got, c.want)
		}
	}
}

func TestDuration_UsesDays(t *testing.T) {
	for _, c := range []struct{ duration, exact, approximate string }{
		{"1.2s", "1.2s", "1s"},
		{"23h59m", "23h59m0s", "23h59m0s"},
		{"23h59m59.9s", "23h59m59.9s", "1d"},
		{"24h", "1d", "1d"},
		{"34h", "1d10h", "1d10h"},
		{"48h40m", "2d40m", "2d1h"},
		{"1640h16m30s", "68d8h16m30s", "68d8h"},
	} {
		d, err := time.ParseDuration(c.duration)
		if err != nil {
			t.Fatal(err)
		}
		if exact, approximate := formatDuration(d), approximateDuration(d); exact != c.exact || approximate != c.approximate {
			t.Errorf("%s: got %q and %q, want %q and %q", c.duration, exact, approximate, c.exact, c.approximate)
		}
	}
}

func TestGrid_GroupsDigitsAndAlignsCounts(t *testing.T) {
	g := newGrid("QUEUE", "READY")
	g.row("1234", int64(1234567))
	g.row("b", 7)
	var got strings.Builder
	g.write(&got)
	if want := "QUEUE      READY\n1234   1,234,567\nb              7\n"; got.String() != want {
		t.Errorf("got\n%swant\n%s", &got, want)
	}
}
