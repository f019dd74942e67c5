//go:build !unix

package probe

import "time"

// processUsage is never called, because nodes run only on Unix.
func processUsage() (cpu time.Duration, written float64) { return 0, 0 }
