package clientwire

import "time"

// Protocol defaults and limits.
const (
	KeepaliveInterval = 5 * time.Second
	KeepaliveTimeout  = 15 * time.Second // a worker without a keepalive for this long is lost
)
