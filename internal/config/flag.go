package config

import (
	"fmt"

	"github.com/waybill-mq/waybill/pkg/x/typed"
)

// DurationMs is a flag that is written as a duration, such as 30s, and holds milliseconds.
type DurationMs int64

// UnmarshalText implements encoding.TextUnmarshaler.
func (ms *DurationMs) UnmarshalText(text []byte) error {
	n, err := typed.ParseWholeMilliseconds(string(text))
	if err != nil {
		return fmt.Errorf("invalid duration %q: %w", text, err)
	}
	*ms = DurationMs(n)
	return nil
}
