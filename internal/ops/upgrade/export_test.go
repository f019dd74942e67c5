package upgrade

import "time"

// SetTimeouts replaces idleTimeout and knownTimeout.
func (c *Coordinator) SetTimeouts(idle, known time.Duration) { c.idle, c.known = idle, known }
