package config

import (
	"fmt"
	"time"
)

// DurationMs is a flag that is written as a duration, such as 30s, and holds milliseconds.
type DurationMs int64

// UnmarshalText implements encoding.TextUnmarshaler.
func (ms *DurationMs) UnmarshalText(text []byte) error {
	d, err := time.ParseDuration(string(text))
	if err != nil || d < 0 || d%time.Millisecond != 0 {
		return fmt.Errorf("invalid duration %q: use a unit, as in 500ms or 30s, and a whole number of milliseconds that is not negative", text)
	}
	*ms = DurationMs(d.Milliseconds())
	return nil
}
